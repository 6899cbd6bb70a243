"""Detects two engines with the same key (a cloned disk); the one that started later stops.  Pure.

Each start and each change of a node gets a new serial from its clock.  A member repeats the newest serial that it
received from us directly.  If a member that has repeated one of ours reports a serial that we never used, another
engine is using our key.
"""

from __future__ import annotations

from enum import Enum

from omcore.types import NodeId, NodeInfo


class Twin(Enum):
    """Whether another engine uses this node's key, and which of the two started first."""

    NONE = "none"
    LATER = "later"  # the other one started after us: it must stop, we raise the alarm
    EARLIER = "earlier"  # the other one was here before: we stop


class DuplicateDetector:
    """Checks other members' reports about this node for signs of a duplicate engine."""

    def __init__(self) -> None:
        self._mine: set[int] = set()
        self._told_mine: set[NodeId] = set()
        self._first = 0

    def said(self, serial: int) -> None:
        """Record a serial that this node uses in its own `NodeInfo`."""
        self._first = self._first or serial
        self._mine.add(serial)

    def judge(self, teller: NodeId, info: NodeInfo) -> Twin:
        """Return whether the report of `teller` about this node reveals a duplicate."""
        if info.serial in self._mine:
            self._told_mine.add(teller)
            return Twin.NONE
        if teller not in self._told_mine or not info.serial:
            return Twin.NONE  # it may not have heard of our start yet
        return Twin.LATER if info.serial > self._first else Twin.EARLIER
