"""Lists what a process holds besides descriptors and memory: signals, timers, scheduling and settings."""

from __future__ import annotations

import contextlib
import os
import re
import resource
from collections.abc import Iterator, Mapping

from omcore.capture import elf, pod_processes
from omcore.capture.kinds.process import exit_statuses
from omcore.host.linux import kcmp, procfs
from omcore.host.linux.kernel import rseq

_SIGTRAP = 1 << 4
_EXIT_CODE = 52  # the field of proc_pid_stat(5)
_FREE_DESCRIPTORS, _FREE_ADDRESS_BYTES = 4, 256 << 10  # what the code of CRIU 4.2 needs inside a process
_EXITING = 0x4 | 0x400  # PF_EXITING and PF_SIGNALED of include/linux/sched.h
_CLOCK_FD = 3  # the low bits of a negative clock that is a device; the other negative ones count CPU time
_FIGURE = re.compile(r"[\d\s]*(kB)?")
_SHOWS_TIMERS = os.path.exists("/proc/self/timers")
_SWITCHES = frozenset({"NoNewPrivs", "THP_enabled"})
_NO_SETTINGS = frozenset(
    "Name State SigQ SigPnd ShdPnd SigBlk SigIgn SigCgt CapInh CapPrm CapEff CapBnd CapAmb"
    " Cpus_allowed Cpus_allowed_list Mems_allowed Mems_allowed_list x86_Thread_features_locked".split()
)
"""Lines of /proc/PID/status that are neither statistics nor settings; other rows of the table cover them."""
_SHELL = re.compile(r"(a|da|ba|z|m?k|t?c|fi)?sh[\d.]*|busybox")
_AT_A_PROMPT = 1 << 19 | 1 << 21


def holds(pid: int, parent: int, status: Mapping[str, str], usual: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield a key of the preflight table, and a detail, for each piece of state that a process holds.

    `parent` is 0 unless it belongs to the job.  `usual` is the status of the process that started the job.
    """
    yield "process", ""
    yield "signals", ""
    if status.get("State", "").startswith("T"):
        yield "stopped", ""
    program = os.readlink(f"/proc/{pid}/exe")
    if program.startswith("/memfd:"):
        yield "program_in_memory", program.removeprefix("/memfd:").removesuffix(procfs.DELETED)
    if any(int(status.get(name, "0"), 16) & _SIGTRAP for name in ("SigPnd", "ShdPnd")):
        yield "trap_pending", ""
    if not rseq.can_be_saved() and _glibc_has_registered_rseq(pid):
        yield "rseq", ""
    if parent and kcmp.shared(parent, pid, kcmp.VM):
        if not _waits(parent):  # else it has just been started (vfork), and becomes another program now
            yield "shared_process", "memory"
    elif parent and kcmp.shared(parent, pid, kcmp.FS):
        yield "shared_process", "working directory"
    with contextlib.suppress(OSError):
        if resource.prlimit(pid, resource.RLIMIT_CPU)[0] != resource.RLIM_INFINITY:
            yield "cpu_limit", ""
    yield from _at_limits(pid, status)
    yield from of_threads(pid, procfs.threads(pid) if status.get("Threads") != "1" else [pid])
    yield from ((key, "") for key in (*_timers(pid), *settings(status, usual)))


def _at_limits(pid: int, status: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the limits that leave CRIU no room to work in the process."""
    soft = {number: limit for number, limit, _ in procfs.limits(pid)}
    files, space = soft[resource.RLIMIT_NOFILE], soft[resource.RLIMIT_AS]
    if files - int(status.get("FDSize", "0")) < _FREE_DESCRIPTORS:  # else its table does not even reach the limit
        used = sum(int(fd) < files for fd in os.listdir(f"/proc/{pid}/fd"))
        if files - used < _FREE_DESCRIPTORS:
            yield "no_descriptors", f"{used} of its {files} descriptors, and saving it takes {_FREE_DESCRIPTORS} more"
    if 0 <= space < (int(status.get("VmSize", "0").split()[0]) << 10) + _FREE_ADDRESS_BYTES:
        yield "address_space", f"{space >> 20} MiB"


def settings(status: Mapping[str, str], usual: Mapping[str, str]) -> Iterator[str]:
    """Yield a preflight table key for each line of /proc/PID/status that differs from that of the job's starter."""
    for name, value in status.items():
        if value != usual.get(name, value) and is_setting(name, value):
            yield f"status {name}"


def is_setting(name: str, value: str) -> bool:
    """Judge a line of /proc/PID/status.  Numbers count as statistics, so that newer kernels can add more of them."""
    return name not in _NO_SETTINGS and (name in _SWITCHES or not _FIGURE.fullmatch(value))


def of_threads(pid: int, threads: list[int]) -> Iterator[tuple[str, str]]:
    """Yield the keys and details for the scheduling policies of threads, and for what they do not share."""
    for thread in threads:
        with contextlib.suppress(ProcessLookupError):
            yield f"policy {os.sched_getscheduler(thread) & ~os.SCHED_RESET_ON_FORK}", ""
        if thread == pid:
            continue
        yield "threads", ""
        for what, name in ((kcmp.FILES, "descriptors"), (kcmp.FS, "working directory")):
            if kcmp.shared(pid, thread, what) is False and not (ends(thread) or ends(pid)):
                yield "thread_apart", name


def _glibc_has_registered_rseq(pid: int) -> bool:
    """Ask glibc's loader in the process.  Other users of rseq are found only by CRIU, which then fails harmlessly."""
    loader = next((one for one in procfs.maps(pid) if os.path.basename(one.path).startswith("ld-linux")), None)
    with contextlib.suppress(OSError, ValueError, KeyError):
        if loader is not None:
            with open(f"/proc/{pid}/root{loader.path}", "rb", buffering=0) as file:
                size_at = elf.symbols(lambda offset, size: os.pread(file.fileno(), size, offset))[b"__rseq_size"]
            return any(pod_processes.peek(pid, loader.start + size_at, 4))
    return False


def _timers(pid: int) -> Iterator[str]:
    for name, value in procfs.parse_rows(procfs.read(pid, "timers")) if _SHOWS_TIMERS else ():
        if name == "ClockID":
            clock = int(value)
            yield f"clock {clock if clock >= 0 else 'of a device' if clock & 7 == _CLOCK_FD else 'cpu'}"


def inexact_end(zombie: int) -> str:
    """Describe how a process ended, if CRIU would make it end in another way; else "".  Raises OSError."""
    found = procfs.stat(zombie)
    return exit_statuses.inexact(found.field(_EXIT_CODE)) if found.state == "Z" else ""


def ends(thread: int) -> bool:
    """Return whether a task is exiting or gone; it has then left its cgroup, and root owns its /proc entries."""
    try:
        found = procfs.stat(f"{thread}/task/{thread}")
    except OSError:
        return True
    return found.ended or bool(found.flags & _EXITING)


def thread_filters(pid: int, most: int = 64) -> bool:
    """Return whether one of a process's first threads, other than the main one, has a seccomp filter."""
    tasks = os.listdir(f"/proc/{pid}/task")[1:most]
    return any(pod_processes.seccomp_mode(pid, procfs.status_or_empty(f"{pid}/task/{task}")) != "0" for task in tasks)


def _waits(pid: int) -> bool:
    """Return whether a thread of the process sleeps uninterruptibly, as during a vfork."""
    return any(procfs.state(thread) == "D" for thread in procfs.threads(pid))


def is_shell(pid: int) -> bool:
    """Return whether a process runs a well-known shell."""
    with contextlib.suppress(OSError):  # it has ended
        return bool(_SHELL.fullmatch(os.path.basename(os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED))))
    return False


def controls_jobs(status: Mapping[str, str]) -> bool:
    """Return whether a process ignores SIGTSTP and SIGTTOU, as all shells do at their prompt."""
    return int(status.get("SigIgn", "0"), 16) & _AT_A_PROMPT == _AT_A_PROMPT
