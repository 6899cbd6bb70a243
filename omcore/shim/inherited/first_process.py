"""Gives a job's first process the files that need Python: further descriptors, its own input and its script.

All but the script's functions run in the fork that becomes the job; see `omcore/shim/starting/steps.py`.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Sequence

from omcore.capture.tracing import in_child
from omcore.common import batch_steps
from omcore.common.fingerprint import fingerprint
from omcore.host.linux import syscalls
from omcore.shim.protocol import StartFile, StartInput

_OPEN_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_SYNC | os.O_PATH
_ABOVE_ALL = (1 << 31) - 1
_COPIED_INPUT = "/run/standard-input"  # /run is private, and moves with the job


def apart(fd: int, descriptors: Sequence[StartFile]) -> int:
    """Return `fd`, or a close-on-exec copy of it whose number the job does not get."""
    return in_child.clear_of(fd, {one.number for one in descriptors})


def take_descriptors(descriptors: Sequence[StartFile], given: dict[int, int], keep: int) -> None:
    """Open the descriptors above 2; one that cannot be had stays closed, and standard error says so.

    `given` has our descriptors for those that are open already, by the job's numbers.
    Everything else but `keep` is closed first, so that no path can lead through a descriptor of the shim.
    """
    ends = {number: apart(fd, descriptors) for number, fd in given.items() if number > 2}
    kept = sorted({2, keep, *ends.values(), _ABOVE_ALL})
    for low, high in zip(kept, kept[1:], strict=False):  # noqa: RUF007
        syscalls.close_range(low + 1, high)
    placed = {0, 1, 2}
    for one in (one for one in descriptors if one.number > 2):
        number = one.number
        try:
            if number in ends:
                os.dup2(ends[number], number)
            elif one.kind == "path":
                _open(one)
            elif one.same_as in placed:
                os.dup2(one.same_as, number)
            else:
                continue
            placed.add(number)
        except OSError as error:
            subject = f"{one.path!r} on {os.uname().nodename}: " if one.path else ""
            os.write(2, os.fsencode(f"omview: descriptor {number} is not passed: {subject}{error.strerror}\n"))


def path_of_input(wanted: StartInput) -> str:
    """Return the file that `take_input` opens."""
    return wanted.path or _COPIED_INPUT


def take_input(wanted: StartInput) -> None:
    """Open the job's own file as standard input.  Raises OSError; ESTALE if the file has changed."""
    if wanted.path:
        try:
            _open(StartFile(0, "path", path=wanted.path, flags=os.O_RDONLY, offset=wanted.offset))
            if wanted.fingerprint and fingerprint(0) != wanted.fingerprint:
                raise OSError(errno.ESTALE, "it has changed")
            return
        except OSError:
            if not wanted.has_copy:
                raise
    with open(_COPIED_INPUT, "xb") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(wanted.data)
    _open(StartFile(0, "path", path=_COPIED_INPUT, flags=os.O_RDONLY, offset=wanted.offset))


def write_script(descriptors: Sequence[StartFile]) -> None:
    """Write the job's script and its empty table of steps, if it has a script.  Raises OSError."""
    for one in (one for one in descriptors if one.kind == "script"):
        with open(one.path, "xb") as file:
            os.fchmod(file.fileno(), 0o700)
            file.write(one.data)
        os.mknod(batch_steps.TABLE)


def remove_script(descriptors: Sequence[StartFile]) -> None:
    """Remove what `write_script` has made, as far as that is possible."""
    for one in (one for one in descriptors if one.kind == "script"):
        for path in (one.path, batch_steps.TABLE):
            with contextlib.suppress(OSError):
                os.unlink(path)


def _open(one: StartFile) -> None:
    fd = os.open(one.path, one.flags & _OPEN_FLAGS | os.O_NONBLOCK | os.O_NOCTTY)
    if not one.flags & (os.O_NONBLOCK | os.O_PATH):
        os.set_blocking(fd, True)
    if one.offset:
        os.lseek(fd, one.offset, os.SEEK_SET)
    if fd != one.number:
        os.dup2(fd, one.number)
        os.close(fd)
    os.set_inheritable(one.number, True)
