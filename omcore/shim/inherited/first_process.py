"""Gives a job's first process what it would have inherited from its caller: signals, priorities and descriptors.

All of it runs in the fork that becomes the job.
"""

from __future__ import annotations

import binascii
import os

from omcore.capture.kinds.process import settings
from omcore.capture.tracing import in_child
from omcore.common import batch_steps
from omcore.host.linux import syscalls
from omcore.host.linux.thread_settings import CPUS, DUMP, IO, OOM, PERSONALITY, SCHEDULER, SLACK, Settings, look

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_BY_SYSTEM_CALL = (CPUS, IO, SCHEDULER)
_BY_PROC = (OOM, SLACK, DUMP)
_OPEN_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_SYNC | os.O_PATH
_ABOVE_ALL = (1 << 31) - 1
_COPIED_INPUT = "/run/standard-input"  # /run is private, and moves with the job


def take_settings(wanted: Settings) -> None:
    """Take the caller's priorities, processors and personality, as far as this node allows them."""
    settings.give(0, {name: wanted[name] for name in _BY_SYSTEM_CALL if name in wanted})
    _write_to_proc(wanted)
    try:
        syscalls.personality(int(wanted[PERSONALITY], 16))
    except (KeyError, ValueError, OSError):
        return  # none was sent, or this node does not allow it


def _write_to_proc(wanted: Settings) -> None:
    own = look(0, _BY_PROC)
    if given := {name: wanted[name] for name in _BY_PROC if name in wanted and wanted[name] != own.get(name)}:
        syscalls.set_dumpable()  # or our own files in /proc are root's; nothing of the job is in this pod yet
        try:
            settings.give(os.getpid(), given)
        finally:
            syscalls.set_undumpable()


def apart(fd: int, descriptors: list[dict[str, Any]]) -> int:
    """Return `fd`, or a close-on-exec copy of it whose number the job does not get."""
    return in_child.clear_of(fd, {one["number"] for one in descriptors})


def take_descriptors(descriptors: list[dict[str, Any]], given: dict[int, int], keep: int) -> None:
    """Open the descriptors above 2; one that cannot be had stays closed, and standard error says so.

    `given` has our descriptors for those that are open already, by the job's numbers.
    Everything else but `keep` is closed first, so that no path can lead through a descriptor of the shim.
    """
    ends = {number: apart(fd, descriptors) for number, fd in given.items() if number > 2}
    kept = sorted({2, keep, *ends.values(), _ABOVE_ALL})
    for low, high in zip(kept, kept[1:], strict=False):  # noqa: RUF007
        syscalls.close_range(low + 1, high)
    placed = {0, 1, 2}
    for one in (one for one in descriptors if one["number"] > 2):
        number = one["number"]
        try:
            if number in ends:
                os.dup2(ends[number], number)
            elif one["kind"] == "path":
                _open(one)
            elif one["same_as"] in placed:
                os.dup2(one["same_as"], number)
            else:
                continue
            placed.add(number)
        except OSError as error:
            subject = f"{one['path']!r} on {os.uname().nodename}: " if one["path"] else ""
            os.write(2, os.fsencode(f"omview: descriptor {number} is not passed: {subject}{error.strerror}\n"))


def take_files(descriptors: list[dict[str, Any]], step: list[str]) -> None:
    """Write the job's script, and open its output files.  Raises OSError, for which `step` names the file."""
    for one in descriptors:
        if one["kind"] in ("script", "output"):
            step[:] = [one["kind"], one["path"]]
            (_write_script if one["kind"] == "script" else _open_output)(one)
        elif one["kind"] == "no input":  # some programs would take an empty pipe for their input
            os.dup2(null := os.open(os.devnull, os.O_RDONLY), 0)
            os.close(null)


def take_input(wanted: dict[str, Any], step: list[str]) -> None:
    """Open a `types.OwnInput` as standard input.  Raises OSError, for which `step` names the file."""
    path = wanted["path"] or _COPIED_INPUT
    step[:] = ["input", path]
    if not wanted["path"]:
        with open(path, "xb") as file:
            os.fchmod(file.fileno(), 0o600)
            file.write(binascii.a2b_base64(wanted["data"]))
    _open({"number": 0, "path": path, "flags": os.O_RDONLY, "offset": wanted["offset"]})


def _write_script(one: dict[str, Any]) -> None:
    with open(one["path"], "xb") as file:
        os.fchmod(file.fileno(), 0o700)
        file.write(one["data"])
    os.mknod(batch_steps.TABLE)


def _open_output(one: dict[str, Any]) -> None:
    """Open a file as a shell's redirection does.  Both streams append, so they may share it under any names."""
    path = one["path"]
    if directory := os.path.dirname(path):
        os.makedirs(directory, exist_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOCTTY | (0 if one["append"] else os.O_TRUNC)
    fd = os.open(path, flags | os.O_NONBLOCK, 0o666)  # the shim must not wait for the reader of a named pipe
    os.set_blocking(fd, True)
    if one["number"] == 2 and os.path.sameopenfile(fd, 1):
        os.dup2(1, 2)
    else:
        os.dup2(fd, one["number"])
    os.close(fd)


def _open(one: dict[str, Any]) -> None:
    fd = os.open(one["path"], one["flags"] & _OPEN_FLAGS | os.O_NONBLOCK | os.O_NOCTTY)
    if not one["flags"] & (os.O_NONBLOCK | os.O_PATH):
        os.set_blocking(fd, True)
    if one["offset"]:
        os.lseek(fd, one["offset"], os.SEEK_SET)
    if fd != one["number"]:
        os.dup2(fd, one["number"])
        os.close(fd)
    os.set_inheritable(one["number"], True)
