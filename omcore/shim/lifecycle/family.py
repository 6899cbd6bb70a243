"""What a part's job must learn about the part: its first child, its signals to its parent, and its stops.

The report is a state and not a series of events, so it can be repeated after any move or restart.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Any

from msgspec import UNSET

from omcore.capture import pod_processes, saved_streams
from omcore.capture.saved_facts import SavedFacts, SavedFamily
from omcore.host.linux import syscalls
from omcore.protocol import frames
from omcore.shim.stdio import Relay

_LOOK_MS = 250  # nothing announces a fork
_SETTLES_MS = 100  # close() does not wait for the deputy, which must make that call before it stops


def saved_state(saved: dict[str, Any]) -> SavedFamily | None:
    """Return the family's state in relay.img; None unless that is a part's."""
    if (facts := SavedFacts.of(saved)).family is not UNSET:
        return facts.family
    # Only a process with a deputy says whether it shares its input.
    just_left = facts.outsider and saved_streams.ENTRY.read(saved).shared is not UNSET
    return SavedFamily(forked=False, count=0, signals=b"") if just_left else None


class Family:
    """Watches the processes of a part.  In any other pod it does nothing."""

    def __init__(self) -> None:
        self.fd = -1  # of the signals for PID 1, which the part takes for its parent; -1: this is no part
        self._forked = False
        self._count, self._signals = 0, b""  # for the parent: how many in all, and the last ones
        self._stop: list[Any] | None = None  # the fields of the message `PartStop`
        self._stop_seen, self._stop_due = (0, 0), 0.0

    def load(self, saved: dict[str, Any]) -> None:
        """Continue from relay.img; raises ValueError if it is damaged."""
        if state := saved_state(saved):
            self._forked, self._count = state.forked, state.count % (1 << 63)
            self._signals = state.signals[-frames.PARENT_SIGNALS :]
            self.fd = self.fd if self.fd >= 0 else syscalls.watch_other_signals()

    def save(self, root: int) -> SavedFamily | None:
        """Return the entry for relay.img; the part must be stopped."""
        self.hear(root)
        return SavedFamily(self._forked, self._count, self._signals) if self.fd >= 0 else None

    def report(self, killed: str) -> tuple[bool, int, bytes, str, list[Any] | None]:
        """Return the fields of the message `Family`."""
        return self._forked, self._count, self._signals, killed, self._stop

    def hear(self, root: int) -> None:
        """Collect the signals that the part's root has sent to its parent."""
        for number, sender in syscalls.read_signals(self.fd) if self.fd >= 0 else ():
            if sender == root:
                self._count += 1
                self._signals = (self._signals + bytes([number]))[-frames.PARENT_SIGNALS :]

    def look(self) -> None:
        """Look for the running part's first child."""
        if self.fd >= 0:
            self._forked = self._forked or len(pod_processes.pids()) > 1

    def wait(self, poll: select.poll, timeout_ms: float | None) -> list[tuple[int, int]]:
        """Poll, but return early for the part's first child.  A turn of the main loop for each look would cost more."""
        if self.fd < 0 or self._forked:
            return poll.poll(timeout_ms)
        if timeout_ms is not None:
            return poll.poll(min(timeout_ms, _LOOK_MS))
        while not (ready := poll.poll(_LOOK_MS)) and len(pod_processes.pids()) < 2:
            pass
        return ready

    def look_at_stop(self, number: int, relay: Relay | None, needs_no_deputy: Callable[[], bool]) -> int | None:
        """Report the root's stop by signal `number` once its deputy may stop too; return milliseconds to wait."""
        if self.fd < 0 or relay is None:
            return None
        now, seen = time.monotonic(), (number, relay.signals_taken)
        if seen != self._stop_seen:
            self._stop_seen, self._stop_due = seen, now + _SETTLES_MS / 1000
        self._stop = None
        if not number:
            return None
        if now < self._stop_due:
            return int((self._stop_due - now) * 1000) + 1
        streams, unread = [relay.streams.get(name) for name in frames.STREAMS], select.poll()
        for stream in streams:
            if stream and stream.fd >= 0:
                unread.register(stream.fd, select.POLLIN)
        if not needs_no_deputy() or unread.poll(0):
            self._stop_due = now + _LOOK_MS / 1000
            return _LOOK_MS
        closed = [one is not None and one.fd < 0 for one in streams[:2]]
        self._stop = [*seen, [one.made if one else 0 for one in streams], closed]
        return None
