"""A control group for each host: its CPU and memory share, and a place that can be emptied and removed as a whole.

Both generations are supported: v2 (cpu.max, memory.max) wherever its controllers can be had, else v1
(cpu.cfs_quota_us, memory.limit_in_bytes).  Groups are made below our own group, or the nearest ancestor that
lets us; nothing is ever changed in a group that is not ours, except to enable a controller for children.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec

from omcore.common.writing import write_setting
from omcore.host.linux import cgroups

PERIOD_US = 20_000  # short, so that a host that used up its share waits 20 ms at most, not 100
Limits = dict[str, float | int | None]
_REMOVE_SECONDS = 3.0  # a group stays busy for a moment after its last process died


class Hierarchy(msgspec.Struct, frozen=True):
    """One mounted tree of control groups: which controllers it has, and the directories from ours upwards."""

    version: int
    controllers: frozenset[str]
    upwards: tuple[str, ...]


class Groups(msgspec.Struct, frozen=True):
    """The control groups of a lab: each host's directories, one per hierarchy, and why a limit is unavailable."""

    by_host: tuple[tuple[str, ...], ...]
    cpu_limited: bool = False
    note: str = ""


def hierarchies() -> tuple[Hierarchy, ...]:
    """Return all mounted hierarchies with our place in each, v2 first."""
    found = []
    for group in cgroups.locate(cgroups.memberships(), cgroups.mounts()):
        controllers = _controllers_v2(group.mount) if group.version == 2 else group.controllers
        found.append(Hierarchy(group.version, controllers, tuple(group.upwards())))
    return tuple(sorted(found, key=lambda one: -one.version))


def make(
    trees: Sequence[Hierarchy],
    label: str,
    hosts: Sequence[str],
    cpu: float | None,
    memory_bytes: int | None,
    announce: Callable[[Sequence[str]], None],
) -> Groups:
    """Make the group `label` with one child for each host, limited to `cpu` cores and `memory_bytes` (None: not).

    `announce` is called with all candidate directories before any is created.  An unavailable limit is not an
    error: `note` says why.
    """
    announce([os.path.join(place, label) for tree in trees for place in tree.upwards])
    wanted: Limits = {"cpu": cpu, "memory": memory_bytes}
    missing = {name for name, value in wanted.items() if value is not None}
    made: list[str] = []
    refusal = ""
    for tree in trees:
        useful = missing & tree.controllers
        if not useful and tree.version == 1:
            continue
        limits = {name: wanted[name] for name in useful}
        root, why = _create_group(tree, label, hosts, limits)
        if not root and limits and tree.version == 2:
            # a bare v2 group is worth having too: engines make their groups below it, and they go with it
            root, _ = _create_group(tree, label, hosts, {})
            useful = set()
        if root:
            made.append(root)
            missing -= useful
        if limits and why:
            refusal = refusal or why
    note = ""
    if missing:
        words = " and ".join({"cpu": "CPU", "memory": "memory"}[name] for name in sorted(missing))
        note = f"no {words} limit: {refusal or 'no such control group here'}"
    by_host = tuple(tuple(os.path.join(root, host) for root in made) for host in hosts)
    return Groups(by_host, cpu is not None and "cpu" not in missing, note)


def join(groups: Sequence[str]) -> None:
    """Move this process into these control groups, skipping those that refuse it (v2 delegation)."""
    for group in groups:
        with suppress(OSError):
            write_setting(group, "cgroup.procs", "0")


def remove(root: str) -> bool:
    """Remove a group with all below it, ending what is still inside; True when nothing is left."""
    deadline = time.monotonic() + _REMOVE_SECONDS
    while os.path.isdir(root):
        with suppress(OSError):
            write_setting(root, "cgroup.kill", "1")
        try:
            for directory, _, _ in os.walk(root, topdown=False):
                os.rmdir(directory)
        except OSError as error:
            if error.errno == errno.ENOENT:
                continue
            if error.errno != errno.EBUSY or time.monotonic() > deadline:
                return False
            time.sleep(0.01)  # the kernel offers no event for v1 groups becoming empty
    return True


def _create_group(tree: Hierarchy, label: str, hosts: Sequence[str], limits: Limits) -> tuple[str, str]:
    """Create a lab's cgroups below ours or the nearest usable ancestor; return (directory, "") or ("", reason)."""
    why = ""
    for place in tree.upwards:
        root = os.path.join(place, label)
        try:
            if tree.version == 2:
                _switch_on(place, limits)
            os.mkdir(root, 0o755)
            if tree.version == 2:
                _switch_on(root, limits)
            for host in hosts:
                os.mkdir(os.path.join(root, host), 0o755)
                _limit(os.path.join(root, host), tree.version, limits)
        except OSError as error:
            why = why or f"{place}: {error.strerror}"
            remove(root)
        else:
            return root, ""
    return "", why


def _switch_on(directory: str, limits: Limits) -> None:
    """Let the children of a v2 group have these controllers; as root of the machine or in a delegated group."""
    with open(os.path.join(directory, "cgroup.subtree_control"), encoding="ascii") as file:
        missing = sorted(set(limits) - set(file.read().split()))
    if missing:
        write_setting(directory, "cgroup.subtree_control", " ".join(f"+{name}" for name in missing))


def _limit(group: str, version: int, limits: Limits) -> None:
    cpu, memory = limits.get("cpu"), limits.get("memory")
    if cpu is not None:
        quota = max(1000, round(cpu * PERIOD_US))  # the kernel takes no less than 1 ms
        if version == 2:
            write_setting(group, "cpu.max", f"{quota} {PERIOD_US}")
        else:
            write_setting(group, "cpu.cfs_period_us", str(PERIOD_US))
            write_setting(group, "cpu.cfs_quota_us", str(quota))
    if memory is not None:
        write_setting(group, "memory.max" if version == 2 else "memory.limit_in_bytes", str(int(memory)))


def _controllers_v2(root: str) -> frozenset[str]:
    try:
        with open(os.path.join(root, "cgroup.controllers"), encoding="ascii") as file:
            return frozenset(file.read().split())
    except OSError:
        return frozenset()
