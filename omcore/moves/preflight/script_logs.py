"""Finds appends to a log in the scripts that processes run, where the log may be on a network file system.

Each client appends at the end that it knows, so lines from two nodes overwrite each other.  Such a log is open only
for a moment, and no look at descriptors would see it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
from collections.abc import Iterable, Iterator

from omcore.host.linux import procfs
from omcore.host.linux.proc import read_bytes
from omcore.pods.shim.caches.network_mounts import NetworkMounts

_SHELL = re.compile(r"(a|da|ba|z|m?k|t?c|fi)?sh[\d.]*|busybox")
_INTERPRETER = re.compile(r"(python|pypy|perl|ruby|[gmn]?awk|R|node|nodejs|julia|lua|luajit|php|octave(-cli)?)[\d.]*t?")
_REDIRECTION = re.compile(r"(?:>>|\btee\s+(?:-a|--append)\s)\s*([^\0\s;&|()<>]{1,4096})")
_ARGUMENT = r"(?P<file>(?>[^,()\n\0]|\((?>[^()\0]|\([^()\0]{0,200}\)){0,200}+\)){1,200}+)"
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
_IMPORT = re.compile(
    r"(?:\bfrom[ \t]{1,40}([\w.]{1,200})[ \t]{1,40}|\b)import\b[ \t]*+(\((?>[^()#]++|#.*+)*+|[\w., \t]*+)"
)
_SCRIPT_BYTES, _FIRST_WORDS, _MOST_SCRIPTS, _MOST_PATHS = 1 << 18, 6, 32, 5000
UNNAMED = "a file"


def find(pids: Iterable[int]) -> str:
    """Return a possibly networked log that these processes' scripts append to, as the script spells it, or ""."""
    searched = set()
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            program = _program(pid)
            shell = bool(_SHELL.fullmatch(program))
            if (shell or _INTERPRETER.fullmatch(program)) and (mounts := NetworkMounts(procfs.mounts(pid))):
                cwd = os.readlink(f"/proc/{pid}/cwd")
                line = os.fsdecode(procfs.read(pid, "cmdline"))
                places = (cwd, *_started_in(pid))
                if (same := (program, line, places)) in searched:  # such as the workers of a pool
                    continue
                for text, of_shell in _texts(f"/proc/{pid}/root", line, places, shell):
                    for log in logs_in(text, of_shell, cwd, mounts):
                        return os.fsencode(log).decode("utf-8", "replace")
                if os.path.exists(f"/proc/{pid}/root"):  # otherwise it ended, and its scripts were not seen
                    searched.add(same)
    return ""


def shell_scripts(pids: Iterable[int], interpreters: bool = False) -> Iterator[str]:
    """Yield the command lines of the shells among these processes, and the scripts that those name as arguments.

    `interpreters`: also those of Python, Perl and the like.
    """
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            if _SHELL.fullmatch(program := _program(pid)) or (interpreters and _INTERPRETER.fullmatch(program)):
                yield (line := os.fsdecode(procfs.read(pid, "cmdline")))
                places = os.readlink(f"/proc/{pid}/cwd"), *_started_in(pid)
                for path in _paths(places, line.split("\0")[1:_FIRST_WORDS]):
                    if os.path.isfile(script := f"/proc/{pid}/root{path}"):
                        yield os.fsdecode((read_bytes(script, _SCRIPT_BYTES) or b"").partition(b"\0")[0])
                        break


def is_shell(pid: int) -> bool:
    """Return whether a process runs a shell."""
    with contextlib.suppress(OSError):  # it has ended
        return bool(_SHELL.fullmatch(_program(pid)))
    return False


def _program(pid: int) -> str:
    return os.path.basename(os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED))


def logs_in(text: str, shell: bool, cwd: str, mounts: NetworkMounts) -> Iterator[str]:
    """Yield the targets of a script's appends that are on the network, or whose place is known only when it runs."""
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


def _started_in(pid: int) -> list[str]:
    return [path] if (path := procfs.environment(pid).get("PWD", "")).startswith("/") else []


def _texts(root: str, line: str, places: tuple[str, ...], shell: bool) -> Iterator[tuple[str, bool]]:
    """Yield the command line, its script, and the scripts and modules they name, each with a flag for shell code.

    A script has been closed by now, so it is found by its name, in each of `places`.
    """
    yield line, shell
    words = [word.removeprefix("--file=") for word in line.split("\0")[1:_FIRST_WORDS] if word]
    given = _paths(places, words)
    known = given | _paths(places, _named_in(line.replace("\0-m\0", "\nimport ")))
    waiting, read = list(known), set[str]()
    for path in itertools.islice(waiting, _MOST_PATHS):  # grows
        if not os.path.isfile(root + path) or (real := os.path.realpath(path)) in read:
            continue
        read.add(real)
        text = os.fsdecode((read_bytes(root + path, _SCRIPT_BYTES) or b"").partition(b"\0")[0])
        yield text, (shell and path in given) or path.endswith("sh") or bool(re.match(r"#!.{0,80}sh\b", text))
        if len(read) == _MOST_SCRIPTS:
            return
        beside = (os.path.dirname(path), os.path.dirname(real))
        if path in given:  # Python looks there for the modules of all other files, too
            places = (*places, *beside)
        named = _paths((*places, *beside), _named_in(text))
        waiting += [one for one in named if one not in known]
        known |= named


def _named_in(text: str) -> list[str]:
    modules = (module + end for module in _modules(text) for end in (".py", "/__init__.py", "/__main__.py"))
    return list(dict.fromkeys((*_SCRIPT_NAME.findall(text), *modules)))[:_MOST_PATHS]


def _modules(text: str) -> Iterator[str]:
    """Yield the paths, without extension, of the modules that Python source may import and of their packages."""
    for package, names in _IMPORT.findall(text.replace("\\\n", " ")):
        above = "../" * (len(package) - len(package.lstrip(".")) - 1)
        for name in ("", *re.findall(r"(?:^\(?|,)\s*+([\w.]{1,200})", re.sub("#.*", "", names))):
            parts = f"{package}.{name}".replace(".", " ").split()
            yield from (above + path for path in itertools.accumulate(parts, "{}/{}".format))


def _paths(places: tuple[str, ...], names: list[str]) -> dict[str, None]:
    """Join each name to each directory.  `..` is kept, because it may follow a symbolic link."""
    return dict.fromkeys(os.path.join(place, name) for name in names for place in dict.fromkeys(places))
