"""Answers a job's seeks in the standard streams that stand for its caller's files (`inherited/redirections.py`).

At home the calls come through `notifying_trap.py`, and elsewhere through `shim/job_calls.py`.  Every call but flock()
is answered at once.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import DEPUTY
from omcore.host.linux import call_trap, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.shim.inherited.file_output import FileOutput
from omcore.shim.inherited.shared_input import FileInput
from omcore.shim.stdio import Relay
from omcore.shim.trapped import call_filter, stream_stats, table

_NAMES = {X86_64[name]: name for name, (kind, _) in table.TRAPPED.items() if kind == table.ON_OUTPUT}
_FLOCK, _AT_EMPTY_PATH = X86_64["flock"], 0x1000
_STATS = {"fstat": [], "newfstatat": [seccomp.bits(3, _AT_EMPTY_PATH)], "statx": [seccomp.bits(2, _AT_EMPTY_PATH)]}
_MOST_WRITTEN = 16 << 20
_LARGEST = 1 << 62


class Seeks:
    """The seeks of one job.

    `truncates` is called when an ftruncate() of another file runs, which this filter hides from that of the undo log.
    `has_view`: the job is away from its home's files, and would come to depend on them by a look at its output there.
    """

    def __init__(self, relay: Relay, truncates: Callable[[], None], has_view: bool) -> None:
        self._files = {f"pipe:[{relay.inodes[fd]}]": file for fd, file in relay.redirections.files.items()}
        self._truncates = truncates
        self._locks, self._lockable = relay.redirections.locks, relay.redirections.lockable
        self._named = relay.redirections.named
        self._channels = {f"pipe:[{one.inode}]": one for one in relay.channels.all() if one.number in self._lockable}
        self._identities = {
            name.number: stream_stats.of_output(name.path if name.is_near or not has_view else "", name.inode)
            for name in relay.redirections.names
        }

    @property
    def takes_calls(self) -> bool:
        """False while the output is so far behind that calls must wait."""
        return not any(isinstance(file, FileOutput) and file.is_behind for file in self._files.values())

    def rows(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap."""
        return _rows(list(self._files.values()), self._lockable)

    def write_note(self) -> None:
        """Note in the pod which pipes stand for files."""
        os.makedirs(pod_processes.SEEKS_NOTE, exist_ok=True)
        for link, file in self._files.items():
            if not (isinstance(file, FileOutput) and file.appends):
                os.makedirs(f"{pod_processes.SEEKS_NOTE}/{link}", exist_ok=True)

    def passes(self, call: call_trap.OpenCall) -> None:
        """Note a call that `takes` has left to the kernel."""
        if _NAMES.get(call.number) == "ftruncate":
            self._truncates()

    def is_for(self, call: call_trap.OpenCall) -> bool:
        """Return whether `rows` has calls of this kind."""
        return call.number in _NAMES or call.number in stream_stats.NAMES or call.number == _FLOCK

    def takes(self, call: call_trap.OpenCall) -> bool:
        """Finish a call on one of the streams, at once or when it has its lock.  Return False for any other call."""
        if call.number == _FLOCK:
            return self._passes_on_lock(call)
        if (file := self._file_of(call)) is None:
            return False
        try:
            self._answer(call, file)
        finally:
            call.finish()
        return True

    def _passes_on_lock(self, call: call_trap.OpenCall) -> bool:
        try:
            link = _link_of(call)
        except OSError:
            return False  # the kernel names the error
        if channel := self._channels.get(link):
            self._locks.add(call, channel.number, channel.written, channel)
        elif isinstance(file := self._files.get(link), FileOutput):
            self._locks.add(call, file.number, file.written)
        elif file:
            self._locks.add(call, 0, 0)
        elif (number := self._named.number_of(call.pid, _descriptor_of(call))) in self._lockable:
            self._locks.add(call, number, 0)
        else:
            return False
        return True

    def _answer(self, call: call_trap.OpenCall, file: FileInput | FileOutput) -> None:
        if (name := _NAMES.get(call.number)) is None:
            self._show(call, file)
        elif not isinstance(file, FileOutput):
            if name == "lseek":
                call.answer(_seek(file, call))
        elif file.is_served:
            call.answer(_seek(file, call) if name == "lseek" else _change(file, name, call))

    def _show(self, call: call_trap.OpenCall, file: FileInput | FileOutput) -> None:
        """Answer an fstat().  Programs would map a regular input, and seek over zeros in an output that appends."""
        if not isinstance(file, FileOutput):
            stream_stats.answer(call, file.size, None)
        elif file.is_served and not file.appends:
            stream_stats.answer(call, file.size, self._identities.get(file.number))

    def _file_of(self, call: call_trap.OpenCall) -> FileInput | FileOutput | None:
        try:
            file = self._files.get(_link_of(call))
            if call.arguments[5] == table.FOR_WORKER:
                return file
            # A deputy tells by a seek whether its write can block.
            return file if file and not os.readlink(f"/proc/{call.pid}/exe").startswith(DEPUTY) else None
        except OSError:
            return None

    @staticmethod
    def remove_note() -> None:
        """Undo `write_note` for a copy that never ran."""
        if os.path.exists(pod_processes.SEEKS_NOTE):
            for link in os.listdir(pod_processes.SEEKS_NOTE):
                os.rmdir(f"{pod_processes.SEEKS_NOTE}/{link}")
            os.rmdir(pod_processes.SEEKS_NOTE)


def _rows(files: list[FileInput | FileOutput], lockable: list[int]) -> dict[str, seccomp.Condition]:
    """Return the calls to trap for these files.  Output and errors may be copies of each other."""
    written = [file for file in files if isinstance(file, FileOutput)]
    inputs, outputs = [0] * (len(written) < len(files)), [1, 2] * bool(written)
    on_any = call_filter.on_descriptors(inputs + outputs)
    rows = dict.fromkeys(_NAMES.values() if outputs else (), call_filter.on_descriptors(outputs)) | {"lseek": on_any}
    rows = {name: [*when, [seccomp.within(5, table.FOR_WORKER, table.FOR_WORKER)]] for name, when in rows.items()}
    further: seccomp.Condition = [[]] if lockable else []  # a copy may have any number
    rows["flock"] = on_any + further
    shown = call_filter.on_descriptors(inputs if all(file.appends for file in written) else inputs + outputs)
    return rows | {name: [[*tests, *more] for tests in shown] for name, more in _STATS.items() if shown}


def _descriptor_of(call: call_trap.OpenCall) -> int:
    return int(call.arguments[0]) & seccomp.ALL_BITS


def _link_of(call: call_trap.OpenCall) -> str:
    return os.readlink(f"/proc/{call.pid}/fd/{_descriptor_of(call)}")


def _signed(argument: int) -> int:
    return argument - (argument >> 63 << 64)


def _seek(file: FileInput | FileOutput, call: call_trap.OpenCall) -> int:
    offset, whence = _signed(call.arguments[1]), call.arguments[2] & seccomp.ALL_BITS
    if whence in (os.SEEK_DATA, os.SEEK_HOLE) and not 0 <= offset < file.size:
        return -errno.ENXIO
    position = {
        os.SEEK_SET: offset,
        os.SEEK_CUR: file.position + offset,
        os.SEEK_END: file.size + offset,
        os.SEEK_DATA: offset,
        os.SEEK_HOLE: file.size,
    }.get(whence, -1)
    if not 0 <= position < _LARGEST:
        return -errno.EINVAL
    if offset or whence != os.SEEK_CUR:  # another process may read or write meanwhile
        file.seek(position)
    return position


def _change(file: FileOutput, name: str, call: call_trap.OpenCall) -> int:
    if name in ("fsync", "fdatasync"):
        file.sync()
        return 0
    place = _signed(call.arguments[1 if name == "ftruncate" else 3])
    if not 0 <= place < _LARGEST:
        return -errno.EINVAL
    if name == "ftruncate":
        file.truncate(place)
        return 0
    size = min(call.arguments[2], _MOST_WRITTEN)
    try:
        data = pod_processes.peek(call.pid, call.arguments[1] % _LARGEST, size)
    except OSError:
        return -errno.EFAULT
    file.write_at(place, data)
    return len(data)
