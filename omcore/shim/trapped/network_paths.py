"""Follows a worker's calls on paths, for `forwarding/network_files.py`.

The job's calls are not trapped, so nobody knows what it has changed.  Instead, after each message from the job, every
path on a network file system is looked up again before the worker's first use of it.
"""

from __future__ import annotations

import os
import stat
import struct
import time
from mmap import mmap

import msgspec

from omcore.capture.nfs.watch import MOST_CHANGED
from omcore.forwarding import errands, network_files
from omcore.forwarding.call_connection import HERE
from omcore.forwarding.forwarder import Forwarder
from omcore.host.linux import syscalls
from omcore.shim.stdio import Relay
from omcore.shim.trapped import table
from omcore.shim.trapped.caller import TrappedThread
from omcore.shim.trapped.distant import Distant, resolved

_TRUST_S = 1.0  # without any message; a worker may poll for a file
_CHANGING = os.O_ACCMODE | os.O_CREAT | os.O_TRUNC


class NetworkUse(msgspec.Struct, eq=False):
    """What one call does on network file systems.  `period` tells whether a message has come since."""

    period: float
    stale: list[str] = []  # files of which the job's node may have kept writes back
    notes: list[tuple[bytes, str]] = []  # for the server, if the call succeeds


class NetworkPaths:
    """The tracer's side.  `changed` gets the latest changed paths, for the end of the worker."""

    def __init__(
        self, distant: Distant, relay: Relay, forwarder: Forwarder, flags: mmap, changed: dict[str, None]
    ) -> None:
        self._distant, self._relay, self._forwarder, self._changed = distant, relay, forwarder, changed
        self._flags = flags
        self._fresh: set[str] = set()
        self._fetched: set[str] = set()
        self._heard, self._trusted_until = (0, 0), 0.0
        self._unshared = False  # the worker may have changed something since the server was last asked
        self._asked: dict[str, int] | None = None  # how much output there was then, until it has answered
        self.note([(network_files.CHANGED, path) for path in network_files.open_files(writing=True)])

    def enters(self, caller: TrappedThread) -> NetworkUse:
        """Look up again the paths of a call that is about to be made."""
        self._forget_after_a_message()
        use = NetworkUse(self._trusted_until)
        if self._forwarder.places.lender:  # it is on its job's node
            return use
        kind, places, _ = table.ON_PATHS[caller.name]
        try:
            flags = _open_flags(caller, places[0][1]) if kind == table.OPENS else 0
            for directory, name in places:
                start = "" if directory is None or caller.signed(directory) == HERE else caller.file(directory)
                walked: list[str] = []
                end = resolved(
                    caller, caller.text(name) if caller.arguments[name] else "", start, self._refresh, walked
                )
                if kind == table.CHANGES or flags & _CHANGING:
                    use.notes += ((network_files.CHANGED, path) for path in (*walked, end))
                if self._is_file(end) and end not in self._fetched:
                    use.stale.append(end)
                if kind == table.OPENS and flags & os.O_ACCMODE != os.O_WRONLY and self._is_file(end):
                    use.notes.append((network_files.READ, end))
        except OSError, ValueError, struct.error:
            pass  # the kernel will not be able to read the path either
        use.notes = [(kind, path) for kind, path in use.notes if self._distant.on_network(path)]
        return use

    def fetched(self, use: NetworkUse) -> None:
        """Note that the server has dealt with the stale files of a call."""
        if use.period == self._trusted_until:
            self._fetched.update(use.stale)

    def _forget_after_a_message(self) -> None:
        heard, now = (self._relay.input.taken, self._relay.signals_taken), time.monotonic()
        if self._flags[network_files.HEARD] or heard != self._heard or now > self._trusted_until:
            self._flags[network_files.HEARD] = 0
            self._heard, self._trusted_until = heard, now + _TRUST_S
            self._fresh.clear()
            self._fetched.clear()

    def _refresh(self, path: str) -> None:
        if path not in self._fresh and self._distant.on_network(path):
            self._fresh.add(path)
            syscalls.revalidate(path, follow=False)

    def _is_file(self, path: str) -> bool:
        try:
            return bool(self._distant.on_network(path)) and stat.S_ISREG(os.lstat(path).st_mode)
        except OSError:
            return False

    def note(self, notes: list[tuple[bytes, str]]) -> None:
        """Tell the server what a call has done, before its thread runs on."""
        notes = [(kind, path) for kind, path in notes if self._distant.on_network(path)]
        self._forwarder.note(b"".join(kind + os.fsencode(path) + b"\0" for kind, path in notes))
        self._flags[network_files.NOTED] = 1
        for path in (path for kind, path in notes if kind == network_files.CHANGED):
            self._unshared = self._forwarder.has_changes = True
            self._changed.pop(path, None)
            self._changed[path] = None
            if len(self._changed) > MOST_CHANGED:
                del self._changed[next(iter(self._changed))]

    # -- output, which does not pass through the server

    def hold_output(self, running: bool) -> None:
        """Keep new output back until the job's node has seen the changes before it.  Call before any is sent."""
        streams = self._relay.streams.values()
        if not running or not (self._unshared or self._asked is not None):
            for stream in streams:
                stream.held_from = None
            return
        for stream in streams:
            stream.held_from = stream.sent if stream.held_from is None else stream.held_from
        if self._asked is None and any(stream.made > (stream.held_from or 0) for stream in streams):
            self._asked, self._unshared = {stream.name: stream.made for stream in streams}, False
            errands.send(self._forwarder.errands, errands.SHARE)

    def shared(self, still_open: int) -> None:
        """Handle the server's answer to `errands.SHARE`."""
        for name, made in (self._asked or {}).items():
            self._relay.streams[name].held_from = made
        self._asked, self._unshared = None, self._unshared or bool(still_open)


def _open_flags(caller: TrappedThread, name_at: int) -> int:
    if caller.name == "creat":
        return os.O_WRONLY | os.O_CREAT
    flags = caller.arguments[name_at + 1]
    return int(struct.unpack("Q", caller.memory(flags, 8))[0]) if caller.name == "openat2" else flags
