"""Lets a worker seek in a file that its deputy writes or reads, although the worker itself has only a stream."""

from __future__ import annotations

from omcore.capture.temp_files.home_search import SERVED
from omcore.forwarding import fuse
from omcore.host.linux import procfs
from omcore.protocol import frames
from omcore.shim.stdio import Relay
from omcore.shim.trapped.caller import DeputyCall, TrappedThread
from omcore.shim.trapped.table import FOR_WORKER

_ARGUMENTS = 6


class Outputs:
    """`files` are the deputy's descriptors of such files: standard streams, and those of `forwarding/kept_files.py`.

    A pipe in which the job can seek counts as one (`seeks.py`).
    """

    def __init__(self, relay: Relay, files: list[int]) -> None:
        self._relay = relay
        self.files = files
        self._by_link = {f"pipe:[{relay.inodes[fd]}]" if fd < 3 else f"{SERVED}/{fd}": fd for fd in files}

    def descriptors(self, pids: list[int]) -> list[int]:
        """Return the numbers under which these processes have the files open, or may give them to a child."""
        if not self.files:
            return []
        return sorted({1, 2, *(fd for _, fd, link in procfs.descriptors(pids) if link in self._by_link)})

    def all_written(self) -> DeputyCall:
        """Return the call by which the deputy waits until it has written all that the worker has printed so far."""
        streams = [self._relay.streams.get(name) for name in frames.STREAMS]
        return ["written", *(one.made + one.unread() if one else 0 for one in streams)]

    def for_deputy(self, caller: TrappedThread) -> list[DeputyCall]:
        """Return the calls that the deputy makes instead, or none; raises OSError."""
        if (fd := self._by_link.get(caller.file(0))) is None:
            return []
        call: DeputyCall = [caller.name.replace("data", ""), fd, caller.signed(1, 64), caller.signed(2)]
        if caller.name == "pwrite64":
            data = caller.memory(caller.arguments[1], min(caller.arguments[2], fuse.MOST_BYTES))
            call = ["pwrite", fd, data, len(data), caller.signed(3, 64)]
        call += [*[0] * (_ARGUMENTS - len(call)), FOR_WORKER]
        if fd >= 3:
            return [call]
        name, *offsets = self.all_written()  # another stream may be a full pipe
        return [[name, *(offset if number == fd else 0 for number, offset in enumerate(offsets, 1))], call]
