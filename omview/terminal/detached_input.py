"""Finds the input of a detached job, which must do without `omview run`.

As after `&` in a script, the job gets what was redirected to its command, and not what the script itself is reading.
"""

from __future__ import annotations

import fcntl
import os
import select
import stat

from omcore.common.fingerprint import fingerprint
from omcore.errors import UsageError
from omcore.host.linux import syscalls
from omcore.host.linux.polling import events
from omcore.host.linux.removable import is_on_disks
from omcore.types.redirections import LONGEST_INPUT, OwnInput
from omview.terminal.caller import is_shell
from omview.terminal.courier import through_pipe
from omview.terminal.descriptors import NOT_IN_A_JOB

_REDIRECT_IN_THEMSELVES = ("dash", "ash", "busybox")  # so their holding a pipe does not show whom it is for
_INSIDE = "Put the pipe inside the job: omview run -d -- sh -c 'A | B'. If it needs no input, add: </dev/null"


def detached_input(as_it_is_now: bool) -> OwnInput | None:
    """Return the job's input, or None if it has none.  Raises UsageError if it cannot be given whole.

    `as_it_is_now`: the job must not read what its file has become by the time that it starts.
    """
    found = os.fstat(0)
    if fcntl.fcntl(0, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY:
        return None
    if stat.S_ISREG(found.st_mode):
        return _of_file(found, as_it_is_now)
    return _of_stream(found) if stat.S_ISFIFO(found.st_mode) or stat.S_ISSOCK(found.st_mode) else None


def _parent_has(found: os.stat_result) -> bool | None:
    """Return whether this is our parent's standard input too; None if the parent does not show that."""
    try:
        return os.path.samestat(found, os.stat(f"/proc/{os.getppid()}/fd/0"))
    except FileNotFoundError:
        return False if os.getppid() else None
    except OSError:
        return None


def _of_file(found: os.stat_result, as_it_is_now: bool) -> OwnInput | None:
    position, path = os.lseek(0, 0, os.SEEK_CUR), os.readlink("/proc/self/fd/0")
    if position and _parent_has(found) is not False:
        return None
    if found.st_nlink and not (path.startswith(NOT_IN_A_JOB) and not is_on_disks(path)):
        if not as_it_is_now:
            return OwnInput(path, position)
        version, whole = fingerprint(0), _read_from(0)
        fits = len(whole) <= LONGEST_INPUT
        return OwnInput(path, position, whole if fits else b"", fingerprint=version, has_copy=fits)
    return _copy(_read_from(position))


def _read_from(position: int) -> bytes:
    """Return the rest of the input file, or enough of it to show that a request cannot carry it."""
    data = b""
    while len(data) <= LONGEST_INPUT and (more := os.pread(0, LONGEST_INPUT, position + len(data))):
        data += more
    return data


def _of_stream(found: os.stat_result) -> OwnInput | None:
    is_shared, state = _parent_has(found), events(0, select.POLLIN | select.POLLRDHUP)
    if is_shared is False:
        # Other programs give each child a pipe, also one that they never write to or close.
        return _read_to_end() if state or is_shell(os.getppid()) else None
    if is_shared and _parent_program() not in _REDIRECT_IN_THEMSELVES:
        return None
    # It may be a here-document, or the cases of a loop.  So nothing is taken out of it.
    if state & select.POLLHUP and stat.S_ISFIFO(found.st_mode):
        return _copy(through_pipe(0, syscalls.tee, LONGEST_INPUT + 1))
    if is_shared is None and state & select.POLLIN and not state & select.POLLRDHUP:
        raise UsageError("A detached job cannot get this input, because its end has not come yet.", _INSIDE)
    return None


def _parent_program() -> str:
    try:
        return os.path.basename(os.readlink(f"/proc/{os.getppid()}/exe")).removesuffix(" (deleted)")
    except OSError:
        return ""


def _read_to_end() -> OwnInput | None:
    data = b""
    while len(data) <= LONGEST_INPUT and select.select([0], [], []) and (more := os.read(0, LONGEST_INPUT)):
        data += more
    return _copy(data)


def _copy(data: bytes) -> OwnInput | None:
    if len(data) > LONGEST_INPUT:
        raise UsageError(
            f"A detached job takes at most {LONGEST_INPUT >> 10} KiB from a pipe or here-document.", _INSIDE
        )
    return OwnInput(data=data) if data else None
