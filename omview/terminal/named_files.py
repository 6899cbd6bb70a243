"""Offers a job the caller's files by name, and moves their positions to where the job has left them.

See `omcore/shim/inherited/named_files.py` for the job's side.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shlex
import stat
import time
from collections.abc import Iterable, Iterator

from omcore.host.linux import kcmp, procfs
from omcore.host.linux.removable import is_on_disks
from omcore.language.appends import appended_by, named_by
from omcore.protocol import pieces
from omcore.types import RunSpec, replace
from omcore.types.redirections import NamedFile, Redirections
from omview.terminal.descriptors import script_text
from omview.terminal.rest import release
from omview.terminal.shared_input import follow

_OF_EACH_NODE = ("/proc/", "/sys/", "/dev/", "/run/")
_COARSE_NS = 20_000_000  # a file's time may lag the clock by this much
_SCRIPT_WORDS = 3  # as in `python3 -u job.py`
_SHELL = re.compile(r"(\S*/)?(ba|da|z|k)?sh")
_SHEBANG = re.compile(rf"#!\s*(\S*/env\s+)?{_SHELL.pattern}\s")
_STRING = re.compile(r"""(["'])([^"'\s]++)\1""")


def with_named_files(spec: RunSpec) -> RunSpec:
    """Return the request with the files that the job reads, on standard input and above descriptor 2, or names.

    Any other file that it only writes is left out: with a position of its own, it would overwrite the caller's other
    programs.  `omview run` takes the job's locks on such a file, and on one above 2 that the caller keeps open.
    """
    if spec.detach:
        return spec
    # These are opened by name in any case, and each rival's `9>lock` gives its file a new change time.
    by_path = filter(None, (_named(one.number) for one in spec.descriptors if one.kind == "path"))
    files = [replace(one, changed_ns=0) for one in by_path if not (spec.checkpoints and one.flags & os.O_WRONLY)]
    lasting = [] if spec.checkpoints else [one.number for one in files if one.is_shared]  # a restart has no caller
    if spec.files != "check":  # or the job could not move to a node that lacks them
        inputs = filter(None, map(_named, [0, *(one.number for one in spec.descriptors if one.kind == "in")]))
        files += [one for one in inputs if not one.flags & os.O_WRONLY]
    if spec.files != "check" and not spec.checkpoints:  # a restart cuts back only what one side has written
        files += _outputs(spec)
    forwarded = (one.number for one in spec.descriptors if one.kind != "path")
    named, lockable = tuple(files), (*lasting, *(fd for fd in forwarded if stat.S_ISREG(os.fstat(fd).st_mode)))
    if not (named or lockable):
        return spec
    return replace(spec, redirections=replace(spec.redirections or Redirections(), named=named, lockable=lockable))


def _outputs(spec: RunSpec) -> list[NamedFile]:
    """Return the outputs that the job also opens by name.  It would find forwarded lines missing, or after its own."""
    redirected = spec.redirections.files if spec.redirections else ()
    files = [file for one in redirected if one.number and (file := _named(one.number))]
    names = tuple({os.path.basename(file.path) for file in files})
    opened = {_resolved(path) for path in _paths_in(spec) if path.endswith(names)} if files else set()
    files = [replace(file, grows_since_ns=time.time_ns() - _COARSE_NS) for file in files if file.path in opened]
    # The caller needs no position back if it appends.  Otherwise nobody else may write at that position meanwhile.
    logs = [replace(file, is_shared=False) for file in files if file.flags & os.O_APPEND]
    return logs + [file for file in files if not file.flags & os.O_APPEND and _is_ours_alone(file)]


def _paths_in(spec: RunSpec) -> Iterator[str]:
    """Yield what the command and its script may use as paths: words of a shell, and strings in any language."""
    yield from named_by(shlex.join(spec.command), spec.cwd, spec.env)
    scripts = [script_text(word) for word in spec.command[:_SCRIPT_WORDS]]
    for text in scripts:
        is_shell = _SHEBANG.match(text) if text.startswith("#!") else _SHELL.fullmatch(spec.command[0])
        yield from (named_by if is_shell else appended_by)(text, spec.cwd, spec.env)
    for text in (*spec.command, *scripts):
        yield from (path for _, path in _STRING.findall(text))


def _resolved(path: str) -> str:
    """Return a path without symbolic links; "" for one such as /dev/stdout, which leads to the job's pipe."""
    return "" if path.startswith(("/dev/", "/proc/")) else os.path.realpath(path)


def _named(fd: int) -> NamedFile | None:
    found, flags, path = os.fstat(fd), fcntl.fcntl(fd, fcntl.F_GETFL), os.readlink(f"/proc/self/fd/{fd}")
    if not (stat.S_ISREG(found.st_mode) and found.st_nlink) or flags & os.O_PATH:
        return None
    if not path.isprintable() or (path.startswith(_OF_EACH_NODE) and not is_on_disks(path)):
        return None
    if "lock" in procfs.fdinfo("self", fd):  # a job that asks for the caller's lock would wait for ever
        return None
    position = os.lseek(fd, 0, os.SEEK_CUR)
    return NamedFile(
        fd, path, flags, position, inode=found.st_ino, changed_ns=found.st_ctime_ns, is_shared=_is_shared(fd)
    )


def _is_shared(fd: int) -> bool:
    """Return whether an ancestor or a child has this open file too; True if our parent does not show its own."""
    ours, pid = os.getpid(), os.getppid()

    def has_it(other: int) -> bool:
        numbers = map(int, os.listdir(f"/proc/{other}/fd"))
        return any(kcmp.same_file(ours, fd, other, its, if_unavailable=True) for its in numbers)

    try:
        if any(map(has_it, (pid, *procfs.children(ours)))):
            return True
    except OSError:
        return True
    with contextlib.suppress(OSError):  # at the first process of another user
        while pid := procfs.stat(pid).ppid:
            if has_it(pid):
                return True
    return False


def _is_ours_alone(file: NamedFile) -> bool:
    """Return whether no other process has this open file, except ancestors that only wait for us, as dash does."""
    ours, waiting = os.getpid(), set[int]()
    with contextlib.suppress(OSError):
        for task in procfs.lineage(os.getppid()) if file.number == 1 else ():  # see `release_reopened`
            if procfs.read(task.pid, "wchan") != b"do_wait" or len(procfs.children(task.pid)) > 1:
                break
            waiting.add(task.pid)
    if file.is_shared and not waiting:
        return False
    opened = procfs.descriptors(set(procfs.pids()) - waiting - {ours})
    rivals = ((pid, fd) for pid, fd, path in opened if path == file.path)
    return not any(kcmp.same_file(ours, file.number, pid, fd, if_unavailable=True) for pid, fd in rivals)


def release_reopened(spec: RunSpec) -> None:
    """Close the files that the job opens by name and that nobody else has, or we would count as a second writer.

    If the job gets the file of our errors, those go to its end from now on, and not over the job's lines.
    """
    named = spec.redirections.named if spec.redirections else ()
    by_path = {one.number for one in spec.descriptors if one.kind == "path"}
    unneeded = {one.number for one in named if one.number in by_path and not one.is_shared}
    for one in spec.descriptors:
        if one.number in unneeded or (one.kind == "same" and one.same_as in unneeded):
            release(one.number)
    if any(one.number in (1, 2) and os.path.sameopenfile(one.number, 2) for one in named):
        with contextlib.suppress(OSError), open("/proc/self/fd/2", "ab") as errors:
            os.dup2(errors.fileno(), 2)


class Positions:
    """The caller's positions in the files that it has offered."""

    def __init__(self, files: Iterable[NamedFile]) -> None:
        self._told = {file.number: file.position for file in files}

    def take(self, report: bytes) -> None:
        """Follow the job's report.  The caller may have read on since the same one."""
        for number, position in () if len(report) % pieces.POSITION.size else pieces.POSITION.iter_unpack(report):
            if self._told.get(number, position) != position:
                told, self._told[number] = self._told[number], position
                with contextlib.suppress(OSError, OverflowError):
                    follow(number, told, position)
