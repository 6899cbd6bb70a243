"""Finds the processes of a job that are busy in parallel, and so could run on separate nodes.  Pure.

A script that waits for four busy programs has four such processes.  The shells and makes above them are excluded: they
hold the state that the job's processes share, and are best kept together.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec

BUSY = 0.3
"""Minimum average of runnable tasks for a busy process; moving one with less frees no useful CPU."""


class ProcessReading(Protocol):
    """The measurements of one process, including the children it has waited for."""

    ppid: int
    start: int
    own_s: float
    reaped_s: float
    rss_bytes: int
    rate: float
    run_wait_ns: int


class Unit(msgspec.Struct, frozen=True):
    """A process and all its descendants."""

    pid: int
    start: int  # clock ticks since boot
    load: float
    cpu_s: float
    rss_bytes: int
    busy_s: float  # time spent running or waiting for a CPU


def units(readings: Mapping[int, ProcessReading], root: int) -> tuple[Unit, ...]:
    """Return each busy process below `root` that has no busy one below it; none where the job has just one."""
    paths = {pid: path for pid in readings if (path := _path(readings, root, pid))}
    busy = [pid for pid in paths if readings[pid].rate >= BUSY]
    if len(busy) < 2:
        return ()
    above = {one for pid in busy for one in paths[pid][:-1]}
    trees: dict[int, list[ProcessReading]] = {pid: [] for pid in busy if pid not in above}
    for pid, path in paths.items():
        for top in trees.keys() & path:
            trees[top].append(readings[pid])
    return tuple(unit(top, readings[top], tree) for top, tree in trees.items())


def unit(pid: int, top: ProcessReading, tree: list[ProcessReading]) -> Unit:
    """Add up the readings of a process and all below it."""
    load, cpu_s = sum(one.rate for one in tree), sum(one.own_s + one.reaped_s for one in tree)
    return Unit(pid, top.start, load, cpu_s, sum(one.rss_bytes for one in tree), top.run_wait_ns / 1e9)


def _path(readings: Mapping[int, ProcessReading], root: int, pid: int) -> list[int]:
    """Return the PIDs from `root` down to `pid`; empty if `pid` is not a descendant."""
    path = [pid]
    while path[-1] != root:
        reading = readings.get(path[-1])
        if reading is None or reading.ppid in path:
            return []
        path.append(reading.ppid)
    return path[::-1]
