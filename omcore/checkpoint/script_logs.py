"""Finds appends to a log in the scripts that processes run, where the log may be on a network file system.

Each client appends at the end that it knows, so lines from two nodes overwrite each other.  Such a log is open only
for a moment, and no look at descriptors would see it.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator

from omcore.linux import procfs
from omcore.linux.proc import read_bytes
from omcore.shim.caches.network_mounts import NetworkMounts

_SHELL = re.compile(r"(a|da|ba|z|m?k|t?c|fi)?sh[\d.]*|busybox")
_INTERPRETER = re.compile(r"(python|pypy|perl|ruby|[gmn]?awk|R|node|nodejs|julia|lua|luajit|php|octave(-cli)?)[\d.]*t?")
_REDIRECTION = re.compile(r"(?:>>|\btee\s+(?:-a|--append)\s)\s*([^\0\s;&|()<>]{1,4096})")
_ARGUMENT = r"(?P<file>(?:[^,()\n\0]|\((?:[^()\0]|\([^()\0]{0,200}\)){0,200}+\)){1,200}+)"
_APPEND_MODE = r"""(?:mode\s?[=:]\s?)?["']a[bt+]{0,2}["']"""
_CALLS = (
    rf"(?:open|openSync|file)\(\s*+{_ARGUMENT},\s*+{_APPEND_MODE}",
    rf"\.open\({_APPEND_MODE}",
    r"""\b(?:mode|flags)\s?[=:]\s?["']a[bt+]{0,2}["']|\bappend\s?=\s?(?:TRUE|T|true)\b|(?:O|FILE)_APPEND""",
    rf"appendFile(?:Sync)?\({_ARGUMENT}",
    r"""["']>>(?::[\w()-]{1,40})?["']\s?,\s?(?P<file>"[^"\n]{1,200}"|'[^'\n]{1,200}'|\$\w{1,80})""",  # Perl
    r"""\bprintf?\b[^;\n\0>]{0,200}>>\s?(?P<file>"[^"\n]{1,200}"|[A-Za-z_]\w{0,80}(?=\s?[;}]))""",  # awk
    r"""(?:\becho\b[^\n\0>]{0,200}|open[ (][^\n\0>]{1,80}["'])>>\s?(?P<word>[\w./${}~-]{1,200})""",  # in a string
)
"""How other languages append.  A bare `>>` is a shift in most of them."""
_LITERAL = re.compile(r"""(["'])([^"']+)\1""")
_SCRIPT_NAME = re.compile(r"(?<![\w./-])(?:[\w./-]{1,200}\.(?:sh|bash|py|pl|rb|awk|R|js|jl)\b|\./[\w./-]{1,200})")
_IMPORT = re.compile(r"^[ \t]{0,40}(?:from|import) ([\w.]{1,200})", re.MULTILINE)
_SCRIPT_BYTES, _FIRST_WORDS, _MOST_SCRIPTS, _MOST_NAMES = 1 << 18, 6, 16, 100
UNNAMED = "a file"


def find(pids: Iterable[int]) -> str:
    """Such a log of one of these processes, as its script spells it; "" if none is found."""
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            program = os.path.basename(os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED))
            shell = bool(_SHELL.fullmatch(program))
            if (shell or _INTERPRETER.fullmatch(program)) and (mounts := NetworkMounts(procfs.mounts(pid))):
                cwd = os.readlink(f"/proc/{pid}/cwd")
                for text, of_shell in _texts(pid, cwd, shell):
                    for log in logs_in(text, of_shell, cwd, mounts):
                        return os.fsencode(log).decode("utf-8", "replace")
    return ""


def logs_in(text: str, shell: bool, cwd: str, mounts: NetworkMounts) -> Iterator[str]:
    """The targets of a script's appends that are on the network, or whose place is known only when it runs."""
    names = [re.sub("[\"']", "", word) for word in _REDIRECTION.findall(text)] if shell else []
    for name in dict.fromkeys((*names, *_opened(text))):  # a shell's text may hold a program in another language
        unknown = name == UNNAMED or name.startswith(("$", "~", "`", "{", "#"))
        if unknown or mounts.kind_at(os.path.realpath(os.path.join(cwd, name))):
            yield name


def _opened(text: str) -> Iterator[str]:
    ends = set()
    for found in (found for call in _CALLS for found in re.finditer(call, text)):
        if found.end() not in ends:  # an earlier pattern knows the name that goes with this mode
            ends.add(found.end())
            literal = _LITERAL.fullmatch(found.groupdict().get("file", "").strip())
            yield literal[2].replace("\0", "") if literal else found.groupdict().get("word", UNNAMED)


def _texts(pid: int, cwd: str, shell: bool) -> Iterator[tuple[str, bool]]:
    """The command line, its script, and the scripts and modules that those name; each with whether a shell reads it.

    A script has been closed by now, so it is found by its name, also where the program was started.
    """
    yield (line := os.fsdecode(procfs.read(pid, "cmdline"))), shell
    started = [word[4:] for word in os.fsdecode(procfs.read(pid, "environ")).split("\0") if word.startswith("PWD=/")]
    words = [word.removeprefix("--file=") for word in line.split("\0")[1:_FIRST_WORDS] if word]
    given = _paths((cwd, *started), words)
    waiting, scripts = list(given | _paths((cwd,), _named_in(line.replace("\0-m\0", "\nimport ")))), 0
    for path in waiting:  # grows
        if scripts < _MOST_SCRIPTS and os.path.isfile(there := f"/proc/{pid}/root{path}"):
            scripts += 1
            text = os.fsdecode((read_bytes(there, _SCRIPT_BYTES) or b"").partition(b"\0")[0])
            yield text, (shell and path in given) or path.endswith("sh") or bool(re.match(r"#!.{0,80}sh\b", text))
            named = [one for one in _paths((cwd, os.path.dirname(path)), _named_in(text)) if one not in waiting]
            waiting += named[: max(0, _MOST_NAMES - len(waiting))]


def _named_in(text: str) -> list[str]:
    modules = (f"{name.lstrip('.').replace('.', '/')}.py" for name in _IMPORT.findall(text.replace("\0", "\n")))
    return [*_SCRIPT_NAME.findall(text), *modules][:_MOST_NAMES]


def _paths(places: tuple[str, ...], names: list[str]) -> dict[str, None]:
    return dict.fromkeys(os.path.normpath(os.path.join(place, name)) for name in names for place in places)
