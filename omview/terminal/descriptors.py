"""Decides how each descriptor above 2 that `omview run` has inherited reaches the job.

Many such descriptors are leaks of an editor or a CI runner, and nothing marks them as such.  So the usual way to pass
one is harmless if the job never uses it: a pipe, served by `courier.py`.  Whatever could tie the job to a node, or keep
somebody waiting, is done only for descriptors that are evidently meant for the job.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import stat
from collections.abc import Collection
from functools import cached_property

import msgspec

from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.host.linux import kcmp, procfs
from omcore.host.linux.removable import is_on_disks
from omcore.protocol.pieces import MOST_DESCRIPTORS
from omcore.types import Descriptor, RunSpec, replace
from omview.terminal.caller import is_shell

LAST_IN_SH = 9
"""The highest descriptor that sh can name.  The shell picks higher ones, so a program must be told their numbers."""
SCRIPT_BYTES = 1 << 16
EVERYWHERE = ("/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom")
NOT_IN_A_JOB = ("/run/", "/proc/", "/memfd:")
JOBSERVER = re.compile(r"--jobserver-(?:auth|fds)=(\d+),(\d+)")
NAMED = re.compile(r"(?:[<>]&|/fd/|fd[ =:]|\bread (?:-\w+ )*-\w*u ?|\bflock (?:-\S+ (?:[\d.]+ )?)*)(\d{1,9})\b", re.I)
NUMBER = re.compile(r"(?<![\w.])\d{1,9}(?![\w.])")
LOCK_FILE = re.compile(r"(?<![bc])lock|\.lck$|\.pid$", re.I)


class Passing(msgspec.Struct):
    """The caller's descriptors, sorted into passed, refused and ignored."""

    passed: list[Descriptor] = []
    refused: list[str] = []  # a sentence for each one that is meant for the job and cannot be passed
    ignored: list[int] = []  # taken for leaks

    def failure_hint(self) -> str:
        """Return a hint to print if the job fails, naming the inherited descriptors it did not get; "" if none."""
        if not self.ignored:
            return ""
        numbers = ", ".join(map(str, self.ignored))
        return f"the job did not get the inherited descriptors {numbers}; if it needs one: --fd {self.ignored[0]}"


class Evidence:
    """Evidence from the command, its script and the environment that a descriptor is meant for the job."""

    def __init__(self, words: Collection[str], asked: Collection[int], scripts: Collection[str]) -> None:
        self._words, self._asked, self._scripts = words, asked, scripts

    @cached_property
    def _command(self) -> str:
        return " ".join(self._words)

    @cached_property
    def _text(self) -> str:
        variables = (f"fd={value}" for name, value in os.environ.items() if name.endswith("FD") or "/fd/" in value)
        return "\n".join((self._command, *variables, *map(script_text, self._scripts)))

    @cached_property
    def named(self) -> set[int]:
        """Descriptors that the command, its script or the environment names: `>&3`, `/dev/fd/63`, `--status-fd 4`."""
        return {*self._asked, *jobserver(), *map(int, NAMED.findall(self._text))}

    @cached_property
    def numbers(self) -> set[int]:
        """Possible descriptor numbers: all numbers in the command, and environment values of 10 or more."""
        values = (int(value) for value in os.environ.values() if NUMBER.fullmatch(value))
        return {*map(int, NUMBER.findall(self._command)), *(value for value in values if value > LAST_IN_SH)}

    def locks(self, path: str) -> bool:
        """Whether the job is likely to lock this file; a lock on a pipe in its place would keep nobody out."""
        return bool(LOCK_FILE.search(os.path.basename(path)) or re.search(r"flock|lockf", self._text))


def jobserver() -> tuple[int, ...]:
    """Return the reading and the writing end of make's pipe of tokens, or nothing."""
    found = JOBSERVER.findall(os.environ.get("MAKEFLAGS", ""))
    return tuple(map(int, found[-1])) if found else ()


def named_in(path: str) -> list[int]:
    """Return the descriptor that a path such as /dev/fd/63 stands for, if any."""
    return list(map(int, NAMED.findall(path)))


def inherited() -> list[int]:
    """Return the descriptors above 2 that came from the caller; those that Python opens are close-on-exec."""
    found = []
    for fd in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):
            if fd > 2 and os.get_inheritable(fd):
                found.append(fd)
    return sorted(found)


def plan(
    spec: RunSpec, asked: Collection[int], lines: Collection[str] = (), shared: bool = False, skip: Collection[int] = ()
) -> Passing:
    """Decide how to pass each inherited descriptor, except those in `skip`.

    `asked`: those of --fd.  `lines`: the commands of --each; `shared`: several of them run at once.
    """
    fds = inherited()
    if missing := set(asked).difference(fds):
        raise UsageError(f"Descriptor {min(missing)} is not open.", f"Open it for this command: {min(missing)}<FILE")
    evidence = Evidence(lines or spec.command, asked, () if lines else spec.command[:2])
    passing = Passing()
    for fd in fds:
        if fd in skip:
            continue
        holders = _holders(fd)
        direct = fd in evidence.named or (fd <= LAST_IN_SH and not holders)
        meant = direct or (fd <= LAST_IN_SH and is_shell(holders[-1]))
        # What comes through a shell from a program above it, such as an editor, is a leak.
        handed = fd <= LAST_IN_SH and not any(map(is_shell, holders))
        # Numbers prove nothing with --each, because a long list contains every small number.
        likely = not lines and fd in evidence.numbers
        if not (meant or handed or likely):
            passing.ignored.append(fd)
            continue
        way = _way(fd, spec, passing.passed, evidence, meant, direct)
        if isinstance(way, Descriptor):
            way = _within_bounds(way, spec, passing.passed, shared)
        if isinstance(way, Descriptor):
            passing.passed.append(way)
        elif way and (direct or likely or (meant and _runs_a_script(holders[-1]))):
            passing.refused.append(f"descriptor {fd} is not passed to the job: {way}")
        elif not _is_locked(fd):
            passing.ignored.append(fd)
    return passing


def _way(
    fd: int, spec: RunSpec, passed: list[Descriptor], evidence: Evidence, meant: bool, direct: bool
) -> Descriptor | str:
    """Return how to pass `fd` to the job, or the reason for refusing it, or "" to leave it out silently."""
    found, flags, path = os.fstat(fd), fcntl.fcntl(fd, fcntl.F_GETFL), os.readlink(f"/proc/self/fd/{fd}")
    kind, access = stat.S_IFMT(found.st_mode), flags & os.O_ACCMODE
    for other in (*((0, 1, 2) if access == os.O_RDONLY else (1, 2, 0)), *(one.number for one in passed)):
        if _same(fd, other) and not (spec.detach and other <= 2 and not direct):
            return Descriptor(fd, "same", same_as=other)
    if path == "/dev/tty" and spec.tty and not spec.detach:
        return Descriptor(fd, "same", same_as=spec.tty[0])
    stream = Descriptor(fd, "in" if access == os.O_RDONLY else "out")
    if path in EVERYWHERE:
        return Descriptor(fd, "path", path=path, flags=flags)
    if kind == stat.S_IFSOCK:
        return "it is a socket. Let the job make the connection itself"
    if (spec.detach or spec.checkpoints) and not (direct or (meant and kind == stat.S_IFREG)):
        return ""
    if os.isatty(fd):
        return "it is a terminal that the job does not have" if access == os.O_RDONLY else stream
    if kind not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFIFO, stat.S_IFCHR, stat.S_IFBLK) or path.startswith("anon_"):
        return f"it is neither a file nor a pipe ({clean(path, 60)})"
    plain = kind in (stat.S_IFREG, stat.S_IFIFO) and access != os.O_RDWR and not flags & os.O_PATH
    if _is_locked(fd):
        # This process holds the lock until it exits.  A job that reopened the file would wait for that lock.
        if not direct:
            return ""
        if plain or kind == stat.S_IFDIR or not found.st_size:
            return stream
    elif plain and not (meant and kind == stat.S_IFREG and (spec.checkpoints or _is_lock_file(found, path, evidence))):
        return stream
    if not meant:
        return f"{clean(path, 200)} would keep the job from moving. To pass it anyway: --fd {fd}"
    hidden = path.startswith(NOT_IN_A_JOB) and not is_on_disks(path)
    if not path.startswith("/") or hidden or not found.st_nlink:
        return f"the job cannot open {clean(path, 200)}. Use a file that has a name outside of /run"
    offset = os.lseek(fd, 0, os.SEEK_CUR) if kind == stat.S_IFREG and not flags & os.O_PATH else 0
    return Descriptor(fd, "path", path=path, flags=flags, offset=offset)


def _is_locked(fd: int) -> bool:
    return "lock" in procfs.fdinfo("self", fd)


def _is_lock_file(found: os.stat_result, path: str, evidence: Evidence) -> bool:
    # Cargo.lock and its like are input; a lock file holds a PID at most.
    return found.st_size < 32 and evidence.locks(path)


def _within_bounds(way: Descriptor, spec: RunSpec, passed: list[Descriptor], shared: bool) -> Descriptor | str:
    if len(passed) >= MOST_DESCRIPTORS:
        return f"at most {MOST_DESCRIPTORS} can be passed"
    if way.kind in ("in", "out") and spec.checkpoints:
        return "a restart could not rewind it. Use a file, or leave out --checkpoint"
    if way.kind == "in" and way.number in jobserver():
        return replace(way, tokens=True)
    if way.kind == "in" and shared:
        return "several commands at once cannot share its input. Use -j 1"
    return way


def _same(fd: int, other: int) -> bool:
    """Return whether two descriptors share a target, so that the order of their writes must be kept."""
    found = os.fstat(fd)
    if not os.path.samestat(found, os.fstat(other)):
        return False
    if stat.S_ISREG(found.st_mode):
        return kcmp.same_file(os.getpid(), fd, os.getpid(), other)
    if stat.S_ISCHR(found.st_mode) and not os.isatty(fd):
        return False
    access, its = (fcntl.fcntl(one, fcntl.F_GETFL) & os.O_ACCMODE for one in (fd, other))
    return its in (access, os.O_RDWR)


def _holders(fd: int) -> list[int]:
    """Return our ancestors that have the same file under this number, parent first; the last one has opened it."""
    found, pid, ours = [], os.getppid(), os.fstat(fd)
    with contextlib.suppress(OSError):
        while os.path.samestat(ours, os.stat(f"/proc/{pid}/fd/{fd}")):
            found.append(pid)
            pid = procfs.stat(pid).ppid
    return found


def _runs_a_script(shell: int) -> bool:
    """Guess whether a shell runs a script: it is not a session leader, whose descriptors may be mere leaks."""
    try:
        return os.getsid(shell) != shell
    except OSError:
        return False


def script_text(path: str) -> str:
    """Return the beginning of a script; "" for any other file."""
    with contextlib.suppress(OSError, ValueError):
        if os.path.isfile(path) and not path.startswith(("/dev/", "/proc/")):
            with open(path, "rb") as file:
                text = file.read(SCRIPT_BYTES)
            return "" if b"\0" in text else text.decode(errors="replace")
    return ""
