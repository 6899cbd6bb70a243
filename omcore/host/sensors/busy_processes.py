"""Which processes of a job are busy beside each other, and so could be so on several nodes.

Pure: the last readings come in.  A script that waits for four busy programs has four.  Shells and makes around
them are not counted in: they hold what the processes of a job share, and are best left together.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec

BUSY = 0.3
"""Runnable tasks on average: who has less leaves nobody room by going."""


class Reading(Protocol):
    """What is known of a process, all it has waited for counted in."""

    ppid: int
    start: int
    own_s: float
    reaped_s: float
    rss_bytes: int
    rate: float
    run_wait_ns: int


class Unit(msgspec.Struct, frozen=True):
    """A process with all below it."""

    pid: int
    start: int  # clock ticks since boot
    load: float
    cpu_s: float
    rss_bytes: int
    busy_s: float  # for so long it has run or waited for a processor


def units(readings: Mapping[int, Reading], root: int) -> tuple[Unit, ...]:
    """Return each busy process below `root` that has no busy one below it; none where the job has just one."""
    paths = {pid: path for pid in readings if (path := _path(readings, root, pid))}
    busy = [pid for pid in paths if readings[pid].rate >= BUSY]
    if len(busy) < 2:
        return ()
    above = {one for pid in busy for one in paths[pid][:-1]}
    trees: dict[int, list[Reading]] = {pid: [] for pid in busy if pid not in above}
    for pid, path in paths.items():
        for top in trees.keys() & path:
            trees[top].append(readings[pid])
    return tuple(unit(top, readings[top], tree) for top, tree in trees.items())


def unit(pid: int, top: Reading, tree: list[Reading]) -> Unit:
    """Add up the readings of a process and all below it."""
    load, cpu_s = sum(one.rate for one in tree), sum(one.own_s + one.reaped_s for one in tree)
    return Unit(pid, top.start, load, cpu_s, sum(one.rss_bytes for one in tree), top.run_wait_ns / 1e9)


def _path(readings: Mapping[int, Reading], root: int, pid: int) -> list[int]:
    """From the root to this process; empty where it is not below it."""
    path = [pid]
    while path[-1] != root:
        reading = readings.get(path[-1])
        if reading is None or reading.ppid in path:
            return []
        path.append(reading.ppid)
    return path[::-1]
