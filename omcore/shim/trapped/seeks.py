"""Answers a job's seeks in the standard streams that stand for its caller's files (`inherited/redirections.py`).

The filter notifies the shim, and needs no tracer.  So the job can still be debugged, move lazily, and have parts.
Every call is answered at once.  CRIU never sees the filter, and each new pod installs its own.
"""

from __future__ import annotations

import errno
import os
import select
import struct
import time
from collections.abc import Callable

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.memory.calls_inside import Inside
from omcore.capture.temp_files.home_search import DEPUTY
from omcore.host.linux import call_trap, ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.shim.inherited.file_output import FileOutput
from omcore.shim.inherited.shared_input import FileInput
from omcore.shim.stdio import Relay
from omcore.shim.trapped import call_filter, table

_NAMES = {X86_64[name]: name for name, (kind, _) in table.TRAPPED.items() if kind == table.ON_OUTPUT}
_STATS = {X86_64[name]: name for name in ("fstat", "newfstatat", "statx")}
_AT_EMPTY_PATH, _STATX_BASIC = 0x1000, 0x7FF
_OF_INPUT = seccomp.within(0, 0, 0)
_ON_INPUT = {
    "fstat": [[_OF_INPUT]],
    "newfstatat": [[_OF_INPUT, seccomp.bits(3, _AT_EMPTY_PATH)]],
    "statx": [[_OF_INPUT, seccomp.bits(2, _AT_EMPTY_PATH)]],
}
_MOST_WRITTEN = 16 << 20
_BURST_S, _PAUSE_S = 0.01, 0.001
_LARGEST = 1 << 62


class Seeks:
    """The trap of one job.  `ready` becomes readable when `serve` has work.

    `truncates` is called when an ftruncate() of another file runs, which this filter hides from that of the undo log.
    """

    def __init__(self, relay: Relay, truncates: Callable[[], None]) -> None:
        self._files = {f"pipe:[{relay.inodes[fd]}]": file for fd, file in relay.redirections.files.items()}
        self._truncates = truncates
        self._listeners: set[int] = set()
        self.ready = select.epoll()

    @property
    def takes_calls(self) -> bool:
        """False while the output is so far behind that calls must wait."""
        return not any(isinstance(file, FileOutput) and file.is_behind for file in self._files.values())

    def install(self, pids: list[int]) -> None:
        """Give the stopped processes the filter."""
        kinds = {isinstance(file, FileOutput) for file in self._files.values()}
        outputs = [1, 2] if True in kinds else []
        rows = dict.fromkeys(_NAMES.values() if outputs else (), call_filter.on_descriptors(outputs))
        rows["lseek"] = call_filter.on_descriptors([0, *outputs] if False in kinds else outputs)
        rows = {name: [*when, [seccomp.within(5, table.FOR_WORKER, table.FOR_WORKER)]] for name, when in rows.items()}
        code = call_filter.for_only(seccomp.NOTIFY, rows | _ON_INPUT if False in kinds else rows)
        os.makedirs(pod_processes.SEEKS_NOTE, exist_ok=True)
        for link, file in self._files.items():
            if not (isinstance(file, FileOutput) and file.appends):
                os.makedirs(f"{pod_processes.SEEKS_NOTE}/{link}", exist_ok=True)
        try:
            for pid in pids:
                with Inside(pid) as agent:
                    listener = pod_processes.borrow(pid, call_filter.install(agent, code, listens=True))
                self.ready.register(listener, select.POLLIN)
                self._listeners.add(listener)
        except (ptrace.SeizeError, OSError, ValueError) as error:
            failures.log(f"its seeks cannot be trapped: {error}")

    def serve(self) -> None:
        """Answer the calls that wait, and those that follow at once: a shell seeks after each line that it reads."""
        until = time.monotonic() + _BURST_S
        while time.monotonic() < until and self.takes_calls and (ready := self.ready.poll(_PAUSE_S)):
            self._serve([listener for listener, _ in ready])

    def let_pass(self) -> None:
        """Leave the calls that wait to the kernel.  They are those of daemons, whose job has ended."""
        self._serve([listener for listener, _ in self.ready.poll(0)], answers=False)

    def _serve(self, listeners: list[int], answers: bool = True) -> None:
        for listener in listeners:
            try:
                call = call_trap.take(listener)
            except EOFError:
                self._listeners.remove(listener)
                self.ready.unregister(listener)
                os.close(listener)
                continue
            if call:
                try:
                    if answers:
                        self._answer(call)
                finally:
                    call.finish()

    def _answer(self, call: call_trap.TrappedCall) -> None:
        name, file = _NAMES.get(call.number), self._file_of(call)
        if name is None:
            if file and not isinstance(file, FileOutput):
                _tell_size(call, file.size)
        elif file is None:
            if name == "ftruncate":
                self._truncates()
        elif not isinstance(file, FileOutput):
            if name == "lseek":
                call.answer(_seek(file, call))
        elif file.is_served:
            call.answer(_seek(file, call) if name == "lseek" else _change(file, name, call))

    def _file_of(self, call: call_trap.TrappedCall) -> FileInput | FileOutput | None:
        try:
            file = self._files.get(os.readlink(f"/proc/{call.pid}/fd/{call.arguments[0] & seccomp.ALL_BITS}"))
            if call.arguments[5] == table.FOR_WORKER:
                return file
            # A deputy tells by a seek whether its write can block.
            return file if file and not os.readlink(f"/proc/{call.pid}/exe").startswith(DEPUTY) else None
        except OSError:
            return None

    def close(self) -> None:
        """Drop the trap of a copy that never ran."""
        while self._listeners:
            os.close(self._listeners.pop())
        self.ready.close()
        if os.path.exists(pod_processes.SEEKS_NOTE):
            for link in os.listdir(pod_processes.SEEKS_NOTE):
                os.rmdir(f"{pod_processes.SEEKS_NOTE}/{link}")
            os.rmdir(pod_processes.SEEKS_NOTE)


def _tell_size(call: call_trap.TrappedCall, size: int) -> None:
    """Answer an fstat() of the input with the file's size.  It stays a pipe, or programs would try to map it."""
    name = _STATS[call.number]
    try:
        path = 0 if name == "fstat" else call.arguments[1] % _LARGEST
        if path and pod_processes.peek(call.pid, path, 1) != b"\0":
            return
        pipe = os.stat(f"/proc/{call.pid}/fd/0")
        place = call.arguments[{"fstat": 1, "newfstatat": 2, "statx": 4}[name]]
        pod_processes.poke(call.pid, place % _LARGEST, (_statx if name == "statx" else _stat)(pipe, size))
    except OSError:
        return  # the kernel names the error
    call.answer(0)


def _stat(pipe: os.stat_result, size: int) -> bytes:
    times = (part for ns in (pipe.st_atime_ns, pipe.st_mtime_ns, pipe.st_ctime_ns) for part in divmod(ns, 10**9))
    who = (pipe.st_dev, pipe.st_ino, pipe.st_nlink, pipe.st_mode, pipe.st_uid, pipe.st_gid)
    return struct.pack("=3Q3I12x9q24x", *who, size, pipe.st_blksize, -(-size // 512), *times)


def _statx(pipe: os.stat_result, size: int) -> bytes:
    times = (part for ns in (pipe.st_atime_ns, 0, pipe.st_ctime_ns, pipe.st_mtime_ns) for part in divmod(ns, 10**9))
    who = (_STATX_BASIC, pipe.st_blksize, pipe.st_nlink, pipe.st_uid, pipe.st_gid, pipe.st_mode, pipe.st_ino)
    device = (os.major(pipe.st_dev), os.minor(pipe.st_dev))
    return struct.pack("=2I8x3IH2x3Q8x8q8x2I112x", *who, size, -(-size // 512), *times, *device)


def _signed(argument: int) -> int:
    return argument - (argument >> 63 << 64)


def _seek(file: FileInput | FileOutput, call: call_trap.TrappedCall) -> int:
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


def _change(file: FileOutput, name: str, call: call_trap.TrappedCall) -> int:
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
