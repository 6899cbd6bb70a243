"""Sanitises untrusted strings before they reach a terminal, a log or a message.

That is any string that others can choose: command lines, names of processes, users, nodes, hosts and jobs,
paths, error texts of peers.
"""

from __future__ import annotations

import codecs
import re
import unicodedata

NODE_LIMIT = 64
USER_LIMIT = 32
PROGRAM_LIMIT = 64  # names of kernel workers are longer than the 15 characters of a program's
COMMAND_LIMIT = 4096

_NAMED = {"\n": r"\n", "\t": r"\t"}  # scripts given as arguments are full of them
_MARKS_IN_A_ROW = 4  # more of them climb over neighbouring lines


_UTF_16 = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_LONE_CR = re.compile(r"\r(?!\n)")
_QUOTED_OR_CR = re.compile(r"""('[^'\n]*+'|"[^"\n]*+")|\r(?!\n)""")


class NotText(ValueError):
    """Raised for bytes that are not text; `line` is the line number, starting at 1."""

    def __init__(self, line: int) -> None:
        super().__init__(f"line {line}: not UTF-8 text")
        self.line = line


def decode(data: bytes) -> str:
    """Decode a text file in UTF-8, or in UTF-16 with a byte order mark.  Raises NotText.

    Byte order marks are removed, also where `cat` joined files.  A lone CR becomes a newline.
    """
    coding = "utf-16" if data.startswith(_UTF_16) else "utf-8-sig"
    try:
        text = _with_newlines(data.decode(coding)).replace("\n\ufeff", "\n")
    except UnicodeDecodeError as error:
        raise NotText(_with_newlines(data.decode(coding, "replace").partition("\ufffd")[0]).count("\n") + 1) from error
    if "\0" in text:
        raise NotText(text.count("\n", 0, text.index("\0")) + 1)
    return text


def _with_newlines(text: str) -> str:
    """Turn each lone CR into LF, except a quoted one, as in `tr -d '^M'`, in a file that has other line endings."""
    if "\n" not in text.rstrip():
        return _LONE_CR.sub("\n", text)
    if not _LONE_CR.search(text):
        return text
    return _QUOTED_OR_CR.sub(lambda found: found[1] or "\n", text)


def lines_of(text: str) -> list[str]:
    """Split text into lines, at LF or CRLF only."""
    lines = text.split("\n")
    return [line.removesuffix("\r") for line in (lines if lines[-1] else lines[:-1])]


def clean(s: str, limit: int) -> str:
    """Make an untrusted string safe to display: at most `limit` characters, all of them printable.

    What `str.isprintable()` refuses (ESC, C1, BEL, tab, newline, bidi and zero-width controls, surrogates,
    tags) becomes ``\\n``, ``\\t``, ``\\xNN``, ``\\uNNNN`` or ``\\UNNNNNNNN``; of combining marks at most four in a
    row stay.
    What is too long is cut and ends in "…". Work is bounded by `limit` (> 0), not by the length of `s`.
    """
    too_long = len(s) > limit
    if too_long:
        s = s[:limit]
    if not s.isprintable():
        s = "".join(c if c.isprintable() else _escaped(c) for c in s)
    if not s.isascii():
        s = _fewer_marks(s)
    if too_long or len(s) > limit:
        return s[: limit - 1] + "…"
    return s


def _escaped(c: str) -> str:
    if c in _NAMED:
        return _NAMED[c]
    code = ord(c)
    if code < 0x100:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def _fewer_marks(s: str) -> str:
    kept: list[str] = []
    marks = 0
    for c in s:
        # Latin text is most of what comes here; the first combining mark of Unicode is U+0300.
        if c >= "\u0300" and unicodedata.category(c)[0] == "M":
            marks += 1
            if marks > _MARKS_IN_A_ROW:
                continue
        else:
            marks = 0
        kept.append(c)
    return "".join(kept)


def mib(size: int) -> str:
    """Format a byte count in MiB or KiB, as at least 1 KiB."""
    return f"{size / 2**20:.1f} MiB" if size >= 2**20 else f"{max(1, size >> 10)} KiB"
