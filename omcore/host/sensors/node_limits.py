"""What this node may use, found out once at start: the whole machine, or the limits of a container.

Inside a container or a limited control group a node reports that limit and the use within it, not the host's.
"""

from __future__ import annotations

import os
from collections.abc import Sized
from typing import Literal

import msgspec

from omcore.host.linux import cgroups
from omcore.host.linux.proc import PAGE_BYTES

_FIRST_PID_NAMESPACE = "pid:[4026531836]"  # PROC_PID_INIT_INO, a constant of the kernel's interface
LAB_HOST = "/run/omview-lab"
"""Exists in each host of a lab."""
MACHINE_PRESSURE = "/proc/pressure/cpu"
MEMORY_PRESSURE = "/proc/pressure/memory"
_MANY_BYTES = 1 << 60  # cgroup v1 says "no limit" with a number near 2**63

Source = Literal["machine", "cgroup", "namespace"]


class Limits(msgspec.Struct, frozen=True):
    """Where a node's figures come from.  Paths are empty where there is no limit."""

    cpu: Source
    memory: Source
    cores: float  # effective cores
    mem_total_bytes: int
    cpu_usage_path: str = ""  # v2 cpu.stat or v1 cpuacct.usage; empty: add up the processes
    cpu_procs_dir: str = ""  # control group whose processes are the node's
    memory_dir: str = ""  # control group with memory.current or memory.usage_in_bytes
    pressure_path: str = MACHINE_PRESSURE
    memory_pressure_path: str = MEMORY_PRESSURE
    words: str = "the whole machine"  # description shown to users
    cpus: tuple[int, ...] = ()  # those of the machine that the node may use, unless that is all of them


def detect(whole_machine: bool = False) -> Limits:
    """Find the CPU and memory limits of this node.  With `whole_machine`, ignore cgroups and containers."""
    online = os.cpu_count() or 1
    total = _machine_memory()
    if whole_machine:
        return Limits("machine", "machine", float(online), total)
    groups = _groups()
    private = _own_pid_namespace()
    allowed = sorted(os.sched_getaffinity(0))  # by a cpuset, or by taskset
    usable, cpus = len(allowed), tuple(allowed) if len(allowed) < online else ()
    is_lab = private and os.path.isdir(LAB_HOST)
    cpu = _cpu_limit(groups)
    memory = _memory_limit(groups, total)
    if cpu is not None:
        quota, directory, version = cpu
        cores = min(quota, float(usable))
        usage = _usage_path(groups, directory, version)
        # cgroup v1 has no per-group pressure, and the machine's value includes other groups.
        pressure = os.path.join(directory, "cpu.pressure")
    else:
        cores, directory, usage = float(usable), "", ""
        pressure = "" if private or cpus else MACHINE_PRESSURE
    return Limits(
        cpu="cgroup" if cpu else "namespace" if private else "machine",
        # A container without a limit can use what the machine has left.  The hosts of a lab must differ.
        memory="cgroup" if memory else "namespace" if is_lab else "machine",
        cores=max(cores, 0.01),
        mem_total_bytes=memory[0] if memory else total,
        cpu_usage_path=usage,
        cpu_procs_dir="" if private else directory,
        memory_dir=memory[1] if memory else "",
        pressure_path=pressure if os.path.exists(pressure) else "",
        memory_pressure_path=_memory_pressure(memory, is_lab),
        words=_words(cpu, memory, private, is_lab, cpus),
        cpus=cpus,
    )


def _memory_pressure(memory: tuple[int, str] | None, is_lab: bool) -> str:
    """Return the file with the memory pressure of our own control group, or ""."""
    if memory is None and is_lab:
        return ""
    path = os.path.join(memory[1], "memory.pressure") if memory else MEMORY_PRESSURE
    return path if os.path.exists(path) else ""


def _words(
    cpu: tuple[float, str, int] | None, memory: tuple[int, str] | None, private: bool, is_lab: bool, cpus: Sized
) -> str:
    own, whole = "the processes of its own PID namespace", "the whole machine"
    of_cpu, of_memory = own if private else whole, own if is_lab else whole
    parts = []
    if cpu:
        parts.append(f"{cpu[0]:g} cores by control group {cpu[1]}")
    elif cpus:
        parts.append(f"{len(cpus)} of the machine's cores by its CPU affinity")
    rest = [] if parts else [f"CPU of {of_cpu}"]
    if memory:
        parts.append(f"{memory[0] / 2**30:.1f} GiB by control group {memory[1]}")
    else:
        rest.append(f"memory of {of_memory}")
    if not parts and of_cpu == of_memory:
        return of_cpu
    return "; ".join(["limited to " + " and ".join(parts), *rest] if parts else rest)


def _machine_memory() -> int:
    with open("/proc/meminfo", "rb") as file:
        for line in file:
            if line.startswith(b"MemTotal:"):
                return int(line.split()[1]) * 1024
    return PAGE_BYTES * os.sysconf("SC_PHYS_PAGES")


def _own_pid_namespace() -> bool:
    try:
        return os.readlink("/proc/self/ns/pid") != _FIRST_PID_NAMESPACE
    except OSError:
        return False


def _groups() -> dict[str, cgroups.Cgroup]:
    """Return the control groups by controller: "cpu", "memory", "cpuacct" for version 1, "" for version 2."""
    try:
        found = cgroups.locate(cgroups.memberships(), cgroups.mounts())
    except OSError:
        return {}
    return {name: group for group in found for name in group.controllers & {"", "cpu", "cpuacct", "memory"}}


def _cpu_limit(groups: dict[str, cgroups.Cgroup]) -> tuple[float, str, int] | None:
    """Return the tightest CPU limit as (cores, directory, version)."""
    found = []
    for name in ("", "cpu"):
        if name not in groups:
            continue
        group = groups[name]
        for directory in group.upwards():
            quota = _quota_v2(directory) if group.version == 2 else _quota_v1(directory)
            if quota is not None:
                found.append((quota, directory, group.version))
    return min(found, default=None)


def _quota_v2(directory: str) -> float | None:
    words = _read(directory, "cpu.max").split()
    return int(words[0]) / int(words[1]) if len(words) == 2 and words[0] != "max" else None


def _quota_v1(directory: str) -> float | None:
    quota = _read(directory, "cpu.cfs_quota_us")
    period = _read(directory, "cpu.cfs_period_us")
    return int(quota) / int(period) if period and int(quota or -1) > 0 else None


def _memory_limit(groups: dict[str, cgroups.Cgroup], total: int) -> tuple[int, str] | None:
    """Return the tightest memory limit below the machine's own memory, as (bytes, directory)."""
    found = []
    for name, file in (("", "memory.max"), ("memory", "memory.limit_in_bytes")):
        if name not in groups:
            continue
        for directory in groups[name].upwards():
            text = _read(directory, file)
            if text.isdigit() and 0 < int(text) < min(total, _MANY_BYTES):
                found.append((int(text), directory))
    return min(found, default=None)


def _usage_path(groups: dict[str, cgroups.Cgroup], directory: str, version: int) -> str:
    """Return the file with the CPU time of the limited group; "" if version 1 counts it elsewhere."""
    if version == 2:
        return os.path.join(directory, "cpu.stat")
    accounting = groups.get("cpuacct")
    if accounting is None:
        return ""
    below = os.path.relpath(directory, groups["cpu"].mount)
    path = os.path.normpath(os.path.join(accounting.mount, below, "cpuacct.usage"))
    return path if os.path.exists(path) and os.path.dirname(path) in accounting.upwards() else ""


def _read(directory: str, name: str) -> str:
    try:
        with open(os.path.join(directory, name), encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        return ""
