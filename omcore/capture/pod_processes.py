"""The processes inside a pod, as its PID 1 sees them in /proc."""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator

from omcore.host.linux import procfs, syscalls

SIGCHLD = 17
SIGCONT = 18
SIGSTOP = 19
MOUNTS_NOTE = "/run/omview/mounts"
"""In a pod of root: the IDs of the mounts that were there before the job."""
TRAP_NOTE = "/run/omview/trapped"
"""Exists in a pod whose job has the seccomp filter of `trapped/`."""
SEEKS_NOTE = "/run/omview/seeks"
"""The same for the filter of `trapped/notifying_trap.py`.  It has an entry for each pipe that stands for a file."""
OUTPUTS_NOTE = "/run/omview/outputs"
"""Has an entry MOUNT-INODE for each file that a dump replaces by a pipe: see `shim/inherited/shared_outputs.py`."""
FILTERS_NOTE = "/run/omview/filters"
"""In the place of those two: how many seccomp filters of a thread are omview's at most.  Empty if all of them are."""
_OF_TIMERS = 1 << 13 | 1 << 25 | 1 << 26  # SIGALRM, SIGVTALRM, SIGPROF
_HARMLESS = 1 << 16 | 1 << 17 | 1 << 22 | 1 << 27  # SIGCHLD, SIGCONT, SIGURG, SIGWINCH
_TICKS = os.sysconf("SC_CLK_TCK")


Task = procfs.Stat
OURS = {1}
"""The processes of this pod that are not the job's: PID 1, and those of `start_own`."""


def tasks() -> list[Task]:
    """Return the stat of each of the job's processes, including zombies; the shim and its helpers are left out."""
    return procfs.stats(pids())


def pids() -> list[int]:
    """Return the PIDs of the job's processes: all in the pod except the shim and its helpers."""
    return [pid for pid in procfs.pids() if pid not in OURS]


def is_fork_of_shim(pid: int) -> bool:
    """Return whether a process saves a part, or is about to become CRIU.  An ordinary user's shim cannot read those."""
    return procfs.status_or_empty(pid).get("Name", "omview-pod").strip() in ("omview-pod", "omview-part")


def leaves_first(found: list[Task]) -> list[Task]:
    """Sort children before their parents: a shell that resumes must not see its child still stopped."""
    parents = {task.pid: task.ppid for task in found}

    def depth(pid: int) -> int:
        steps = 0
        while pid in parents and steps < len(parents):
            pid = parents[pid]
            steps += 1
        return steps

    return sorted(found, key=lambda task: -depth(task.pid))


def strays(found: list[Task], root: int) -> list[Task]:
    """Return the processes outside the root's tree, which CRIU would silently leave behind."""
    return [task for task in found if task.ppid in (0, 1) and task.pid != root and task.state not in "ZX"]


def has_orphans(found: list[Task], root: int) -> bool:
    """Return whether the job's root has adopted daemons whose session leader has ended."""
    home = next((task.sid for task in found if task.pid == root), 0)
    return any(task.ppid == root and task.sid not in (task.pid, home) for task in found)


def overprivileged(found: list[Task], uid: int) -> list[str]:
    """Return the names of tasks that are too privileged for a user's job, a sign of a tampered image."""
    wanted = {
        "Uid": [str(uid)] * 4,
        "CapPrm": ["0" * 16],
        "CapEff": ["0" * 16],
        "CapBnd": ["0" * 16],
        "NoNewPrivs": ["1"],
    }
    mighty = []
    for task in found:
        if task.state in "ZX":
            continue  # it can do nothing any more, and criu makes it again without its rights
        for thread in os.listdir(f"/proc/{task.pid}/task"):
            fields = procfs.status(f"{task.pid}/task/{thread}")
            if any(fields[name].split() != value for name, value in wanted.items()):
                mighty.append(task.name)
    return mighty


PAPERS = ("Uid", "Gid", "Groups", "CapPrm", "NoNewPrivs")


def credentials(found: list[Task]) -> dict[str, list[str]]:
    """Return the credentials of each thread, by "pid/thread"; an empty list for a zombie."""
    told: dict[str, list[str]] = {}
    for task in found:
        if task.state in "ZX":
            told[f"{task.pid}/{task.pid}"] = []
            continue
        for thread in os.listdir(f"/proc/{task.pid}/task"):
            fields = procfs.status(f"{task.pid}/task/{thread}")
            told[f"{task.pid}/{thread}"] = [" ".join(fields[name].split()) for name in PAPERS]
    return told


def own_groups() -> str:
    """Return the pod's own supplementary groups, as `credentials` has them."""
    return " ".join(procfs.status("self")["Groups"].split())


def catches(pid: int, number: int) -> bool:
    """Return whether a process handles a signal itself."""
    return bool(int(procfs.status(pid)["SigCgt"], 16) >> (number - 1) & 1)


def ignores(pid: int, number: int) -> bool:
    """Return whether a signal has no effect on a process."""
    fields = procfs.status(pid)
    return bool((int(fields["SigIgn"], 16) | _HARMLESS & ~int(fields["SigCgt"], 16)) >> (number - 1) & 1)


def notices(pid: int, number: int) -> bool:
    """Return whether a process handles a signal or blocks it, as it does for signalfd(); False if it has ended."""
    try:
        fields = procfs.status(pid)
    except FileNotFoundError, ProcessLookupError:
        return False
    return bool((int(fields["SigCgt"], 16) | int(fields["SigBlk"], 16)) >> (number - 1) & 1)


def expects_signal(pid: int) -> bool:
    """Return whether a process handles a signal that is pending or that its timers may send; False if it ended."""
    try:
        fields = procfs.status(pid)
        caught = int(fields["SigCgt"], 16)
        due = (int(fields["ShdPnd"], 16) | int(fields["SigPnd"], 16)) & ~int(fields["SigBlk"], 16)
        return bool(caught & (_OF_TIMERS | due) or (caught and procfs.read(pid, "timers")))
    except FileNotFoundError, ProcessLookupError:
        return False


def filters_calls(thread: int) -> bool:
    """Return whether seccomp restricts the system calls of a thread, other than by omview's own filter."""
    return seccomp_mode(thread, procfs.status(thread)) != "0"


def are_own_filters(thread: int, count: int) -> bool:
    """Return whether a thread with so many seccomp filters has omview's, and no other."""
    if not count:
        return False
    try:
        return count <= int(procfs.read(thread, f"root{FILTERS_NOTE}") or count)
    except OSError:
        return count <= sum(os.path.exists(f"/proc/{thread}/root{note}") for note in (TRAP_NOTE, SEEKS_NOTE))


def note_own_filters(most: int | None) -> None:
    """Note in this pod how many filters of a thread are omview's at most; None if all are."""
    os.makedirs(TRAP_NOTE, exist_ok=True)
    with open(FILTERS_NOTE, "w", encoding="ascii") as note:
        note.write("" if most is None else str(most))


def has_only_own_filters() -> bool:
    """Return whether it is known that no program in this pod has set a seccomp filter."""
    return os.path.exists(FILTERS_NOTE) and not os.path.getsize(FILTERS_NOTE)


def redirected(pid: int) -> set[str]:
    """Return the pipes in which the job of a process can seek, as /proc names them."""
    try:
        return set(os.listdir(f"/proc/{pid}/root{SEEKS_NOTE}"))
    except OSError:
        return set()


def shared_outputs(pid: int) -> set[str]:
    """Return the entries of `OUTPUTS_NOTE` in the pod of a process."""
    try:
        return set(os.listdir(f"/proc/{pid}/root{OUTPUTS_NOTE}"))
    except OSError:
        return set()


def seccomp_mode(thread: int, status: dict[str, str]) -> str:
    """Return the line `Seccomp` of a thread's status, as it would be without omview's own filter."""
    mode = "0" if are_own_filters(thread, int(status.get("Seccomp_filters", 0))) else status.get("Seccomp", "0")
    return "0" if mode != "0" and _is_ending(thread) else mode


def _is_ending(thread: int) -> bool:
    """Return whether a thread has given up its root directory.  It may still show a filter, but makes no more calls."""
    try:
        os.readlink(f"/proc/{thread}/root")
    except OSError as error:
        return isinstance(error, FileNotFoundError | ProcessLookupError)
    return False


def difference(left: dict[str, list[str]], came: dict[str, list[str]], groups: str | None) -> str:
    """Describe how restored threads' credentials differ from the saved ones; "" if they do not.

    `groups` replaces the saved supplementary groups: in a user namespace a job must keep the pod's, which vary by node.
    """
    for thread in sorted(left.keys() ^ came.keys()):
        return f"it has a task {thread} that the original lacked" if thread in came else f"its task {thread} is missing"
    for thread, now in came.items():
        before = left[thread]
        if now and before and groups is not None:
            before = [*before[:2], groups, *before[3:]]
        for name, one, other in zip(PAPERS, before, now, strict=bool(now and before)):
            if one != other:
                return f"{name} of its task {thread} was {one or 'empty'} and would be {other or 'empty'}"
    return ""


def pending(pid: int, number: int) -> bool:
    """Return whether a signal is pending for a process; False if the process has ended."""
    return bool(waiting(pid, (number,)))


def waiting(pid: int, numbers: tuple[int, ...]) -> list[int]:
    """Return those of these signals that are pending for a process."""
    return _in_masks(pid, numbers, ("ShdPnd",))


def held_back(pid: int, numbers: tuple[int, ...]) -> list[int]:
    """Return those of these signals that are pending for a process and blocked by its main thread."""
    return _in_masks(pid, numbers, ("ShdPnd", "SigBlk"))


def _in_masks(pid: int, numbers: tuple[int, ...], masks: tuple[str, ...]) -> list[int]:
    try:
        fields = procfs.status(pid)
    except FileNotFoundError, ProcessLookupError:
        return []
    return [number for number in numbers if all(int(fields[mask], 16) >> number - 1 & 1 for mask in masks)]


def sleeps(thread: int) -> int:
    """Return a thread's number of voluntary context switches; raises OSError if it has ended."""
    return int(procfs.status(thread)["voluntary_ctxt_switches"])


def mostly_waits(pid: int) -> bool:
    """Return whether a process has computed for less than half of its life; False where it has ended."""
    now = time.clock_gettime(time.CLOCK_BOOTTIME) * _TICKS
    try:  # /proc/PID/stat may show the start on another node: see `capture/kinds/proc_view/start_times.py`
        return procfs.stat(pid).busy < (now - procfs.stat(f"{pid}/task/{pid}").start) / 2
    except FileNotFoundError, ProcessLookupError:
        return False


def stopped_by_user(found: list[Task]) -> list[int]:
    """Return the PIDs of the tasks that are stopped now."""
    return [task.pid for task in found if task.state == "T"]


def stop(pids: list[int]) -> None:
    """Send SIGSTOP to each of these processes that still exists."""
    _signal_each(pids, SIGSTOP)


def resume(pids: list[int]) -> None:
    """Send SIGCONT to each of these processes that still exists."""
    _signal_each(pids, SIGCONT)


def _signal_each(pids: list[int], number: int) -> None:
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            continue


def numbers(found: list[Task]) -> list[int]:
    """Return all IDs that must be free to restore these tasks: PIDs, thread IDs, groups and sessions."""
    used: set[int] = set()
    for task in found:
        used.update((task.pid, task.pgid, task.sid), procfs.threads(task.pid))
    return sorted(used - {0, 1})


def keep_clear_of(used: list[int]) -> None:
    """Make this PID namespace allocate from the widest gap between the PIDs that a restore needs."""
    edges = [300, *sorted(used), _limit() - 1]
    start, _ = max(zip(edges, edges[1:], strict=False), key=lambda gap: gap[1] - gap[0])
    count_from(start + 16)


def last_number() -> int:
    """Return the PID that this namespace gave last."""
    with open("/proc/sys/kernel/ns_last_pid", encoding="utf-8") as file:
        return int(file.read())


def count_from(last: int) -> None:
    """Make this namespace continue its PIDs after `last`; it wraps around if its limit is lower."""
    with open("/proc/sys/kernel/ns_last_pid", "w", encoding="utf-8") as file:
        file.write(str(min(last, _limit() - 1)))


def _limit() -> int:
    with open("/proc/sys/kernel/pid_max", encoding="utf-8") as file:
        return int(file.read())


def system_v(root: int) -> tuple[int, int, int]:
    """Count the job's System V segments, queues and semaphore sets.

    They can only be counted from inside their IPC namespace.  A job that arrived with some has a namespace of its own,
    and is reported as having one segment, although it may have any kind.
    """
    if os.readlink(f"/proc/{root}/ns/ipc") != os.readlink("/proc/self/ns/ipc"):
        return (1, 0, 0)
    counts = [procfs.read("sysvipc", kind).count(b"\n") - 1 for kind in ("shm", "msg", "sem")]  # each has a heading
    return counts[0], counts[1], counts[2]


def keep_only(*wanted: int) -> None:
    """Close all other descriptors in a fork of PID 1, notably the job's pipes and the pod's lock."""
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2 and int(name) not in wanted:
            try:
                os.close(int(name))
            except OSError:
                continue  # the descriptor of the listing itself


def start_own(name: str, given: list[int], work: Callable[[], None]) -> int:
    """Fork a helper of the shim that calls `work`, and return its PID.  The `given` descriptors pass to the helper."""
    if pid := os.fork():
        for fd in given:
            os.close(fd)
        OURS.add(pid)
        return pid
    try:
        keep_only(*given)
        syscalls.set_name(name.encode())
        OURS.add(os.getpid())
        work()
        os._exit(0)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(1)


def all_stopped() -> bool:
    """Return whether no thread of the job can run.  Avoids /proc/PID/stat, which could deadlock with an execve()."""
    threads = (thread for pid in pids() for thread in procfs.threads(pid))
    return all(procfs.status_or_empty(thread).get("State", "X")[0] in "TZX" for thread in threads)


def kill_job() -> None:
    """Send SIGKILL to all of the job's processes.  One that is forking may leave a child."""
    _signal_each(pids(), 9)


def borrow(pid: int, fd: int) -> int:
    """Duplicate a process's descriptor; -1 if it is closed, the process has ended, or we may not."""
    try:
        pidfd = os.pidfd_open(pid)
    except OSError, OverflowError:
        return -1
    try:
        return syscalls.pidfd_getfd(pidfd, fd)
    except OSError:
        return -1
    finally:
        os.close(pidfd)


def borrow_sockets(places: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int, _socket.socket]]:
    """Yield a duplicate of the socket at each PID and descriptor, valid until the next iteration."""
    for pid, fd in places:
        if (ours := borrow(pid, fd)) < 0:
            continue
        try:
            sock = _socket.socket(fileno=ours)
        except OSError:  # opened with O_PATH, or replaced by a pipe of the pod
            os.close(ours)
            continue
        try:
            yield pid, fd, sock
        finally:
            sock.close()


def peek(pid: int, address: int, size: int) -> bytes:
    """Read from a process's memory; raises OSError."""
    memory = os.open(f"/proc/{pid}/mem", os.O_RDONLY | os.O_CLOEXEC)  # a file object costs as much as the rest
    try:
        return os.pread(memory, size, address)
    finally:
        os.close(memory)


def poke(pid: int, address: int, data: bytes) -> None:
    """Write into a process's memory, also where it may only read; raises OSError."""
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        os.pwrite(memory.fileno(), data, address)
