"""Takes, stores and loads fingerprints: the kernel's view of a stopped process tree."""

from __future__ import annotations

import os
import zlib

import msgspec

from omcore.capture import criu_images, pod_processes, stored, vdso
from omcore.capture.compare import descriptors
from omcore.capture.compare.descriptors import Facts
from omcore.capture.compare.expected import HIDDEN, STACK_POINTER
from omcore.capture.kinds.descriptors.home_locks import HomeLock
from omcore.capture.kinds.process import exit_statuses
from omcore.capture.stored import FileRow, Row, Unsigned
from omcore.host.linux import procfs
from omcore.protocol import records
from omcore.protocol.frames import pack, unpack

FILE = "fingerprint.img"
_MOST_BYTES = 512 << 20  # unpacked: some millions of mappings
_OF_PROCESS = {
    "Umask": "umask",
    "SigIgn": "ignored signals",
    "SigCgt": "handled signals",
    "THP_enabled": "use of huge pages",
}
_OF_THREAD = {
    "Name": "name",
    "SigBlk": "blocked signals",
    "Seccomp": "seccomp mode",
    "x86_Thread_features": "processor features",
}
_EXIT_SIGNAL, _EXIT_CODE, _LAYOUT = 38, 52, (26, 27, 28, *range(45, 52))  # fields of proc_pid_stat(5)
_LIMIT_NAME = 26  # the width of that column in /proc/PID/limits
_OF_KERNEL = ("[vdso]", "[vvar]", "[vvar_vclock]", "[vsyscall]", "[uprobes]")
_UNNAMED = ("[heap]", "[stack]")  # the kernel works these out from the layout, which is compared


class Process(msgspec.Struct):
    """The facts of one process.  A mapping is the text "start end rights offset key flags path"."""

    facts: Facts = {}
    threads: dict[str, Facts] = {}
    descriptors: dict[str, Facts] = {}
    mappings: list[str] = []
    files: dict[str, str] = {}  # which file each mapping is of, by its start


class FileSum(FileRow):
    """The checksum of an open file without a name."""

    sum: Unsigned


class MemorySum(Row):
    """The checksum of a range of memory."""

    pid: Unsigned
    start: Unsigned
    end: Unsigned
    sum: Unsigned


class Checksums(msgspec.Struct):
    """What `contents.py` has summed."""

    files: list[FileSum] = []
    memory: list[MemorySum] = []
    everything: bool = False


class Fingerprint(msgspec.Struct):
    """The processes of a tree by PID, and the checksums of `contents.py`."""

    processes: dict[int, Process] = {}
    mapped: dict[int, list[procfs.Mapping]] = {}  # not saved
    contents: Checksums = msgspec.field(default_factory=Checksums)

    def nameless(self) -> set[str]:
        """Return the identities of all that is open or mapped without a name: pipes, sockets and deleted files."""
        found = {
            descriptors.of_mapping(mapping) for every in self.mapped.values() for mapping in every if mapping.deleted
        }
        for process in self.processes.values():
            found.update(
                one["identity"] for one in process.descriptors.values() if descriptors.is_nameless(one["file"])
            )
        return found


class _SavedProcess(msgspec.Struct, array_like=True):
    """A `Process` in `FILE`.  A later release may add fields."""

    facts: Facts
    threads: dict[str, Facts]
    descriptors: dict[str, Facts]
    mappings: str  # joined by NUL
    files: dict[str, str]


class _Saved(msgspec.Struct):
    """The content of `FILE`."""

    processes: dict[int, _SavedProcess]
    contents: Checksums


records.prepare(_Saved)


def mappings_of(found: list[procfs.Stat]) -> dict[int, list[procfs.Mapping]]:
    """Return the mappings of each process; this costs about 10 ms for each GiB of small pages in use."""
    return {task.pid: procfs.smaps(task.pid) for task in found if not task.ended}


def take(
    found: list[procfs.Stat], mapped: dict[int, list[procfs.Mapping]] | None = None, of_copy: bool = False
) -> Fingerprint:
    """Fingerprint these stopped processes; raises OSError.  `mapped`: their mappings, if those were read already."""
    taken = Fingerprint()
    mapped = mappings_of(found) if mapped is None else mapped
    taken.mapped = {pid: vdso.without_proxy(pid, mappings) for pid, mappings in mapped.items()}
    opened = descriptors.look(taken.mapped, of_copy)
    for pid, mappings in taken.mapped.items():
        process = taken.processes[pid] = Process()
        process.descriptors = opened.get(pid, {})
        for one in mappings:
            if one.path not in _OF_KERNEL:
                path, flags = "" if one.path in _UNNAMED else one.path, one.flags.replace(" ", ",")
                row = f"{one.start:x} {one.end:x} {one.permissions} {one.offset:x} {one.key} {flags} {path}"
                process.mappings.append(row)
                process.files[f"{one.start:x}"] = descriptors.of_mapping(one)
    pids = {task.pid for task in found}
    for task in found:
        _describe(taken.processes.setdefault(task.pid, Process()), task, pids)
    return taken


def count_as_held(taken: Fingerprint, locks: list[HomeLock]) -> None:
    """Make these the only locks of their descriptors."""
    for lock in locks:
        taken.processes[lock.pid].descriptors[str(lock.fd)]["locks"] = ""
    add_locks(taken, locks)


def add_locks(taken: Fingerprint, locks: list[HomeLock]) -> None:
    """Add the locks that /proc does not show."""
    for lock in locks:
        descriptors.add_lock(taken.processes[lock.pid].descriptors[str(lock.fd)], lock.line)


def look_at_threads_again(taken: Fingerprint, found: list[procfs.Stat]) -> None:
    """Refresh thread facts: /proc shows the real signal mask in sigsuspend() or ppoll() only after the dump."""
    for task in found:
        if task.pid in taken.processes:
            taken.processes[task.pid].threads = {}
            _describe(taken.processes[task.pid], task, set(taken.processes))


def _describe(process: Process, task: procfs.Stat, pids: set[int]) -> None:
    process.facts = {
        "parent": str(task.ppid) if task.ppid in pids else "outside",
        "process group": str(task.pgid),
        "session": str(task.sid),
        "exit status": str(task.field(_EXIT_CODE)) if task.ended else "",
    }
    if task.ended:
        process.facts |= {"exit status": HIDDEN} if exit_statuses.is_hidden(task.pid) else {}
        return
    process.facts |= _of_process(task)
    blocked_by_all = -1
    for thread in procfs.threads(task.pid):
        status = procfs.status(f"{task.pid}/task/{thread}")
        if "Seccomp" in status:
            status["Seccomp"] = pod_processes.seccomp_mode(thread, status)
        blocked = int(status["SigBlk"], 16)
        blocked_by_all &= blocked
        facts = process.threads[str(thread)] = {fact: status[row] for row, fact in _OF_THREAD.items() if row in status}
        if len(words := procfs.read(f"{task.pid}/task/{thread}", "syscall").split()) > 2:  # else it has yet to stop
            facts[STACK_POINTER] = words[-2].decode()  # shows whether it has entered a handler since its dump
        facts["pending signals"] = f"{int(status['SigPnd'], 16) & blocked:x}"  # others may be taken at any moment
        process.facts["pending signals"] = f"{int(status['ShdPnd'], 16) & blocked_by_all:x}"
        if thread == task.pid:
            process.facts |= {fact: status[row] for row, fact in _OF_PROCESS.items() if row in status}


def _of_process(task: procfs.Stat) -> Facts:
    facts = {
        "name": task.name,
        "signal for its end": str(task.field(_EXIT_SIGNAL)),
        "memory layout": " ".join(f"{task.field(number):x}" for number in _LAYOUT),
        "auxiliary vector": f"{zlib.crc32(procfs.read(task.pid, 'auxv')):x}",
        "working directory": os.readlink(f"/proc/{task.pid}/cwd"),
        "program": os.readlink(f"/proc/{task.pid}/exe"),
    }
    for line in procfs.read(task.pid, "limits").decode().splitlines()[1:]:
        soft, hard, *_ = line[_LIMIT_NAME:].split()
        facts["limit on" + line[3:_LIMIT_NAME].rstrip()] = f"{soft}:{hard}"
    timers = procfs.read(task.pid, "timers").decode().split("ID: ")[1:]
    facts["timers"] = "; ".join(sorted(" ".join(timer.split()) for timer in timers))
    return facts


def write(images: int, taken: Fingerprint) -> None:
    """Put the original's fingerprint among the images."""
    nameless = taken.nameless()
    rows = {}
    for pid, process in taken.processes.items():
        files = {start: one for start, one in process.files.items() if one in nameless}
        opened = {
            fd: facts if facts["identity"] in nameless else {**facts, "identity": ""}
            for fd, facts in process.descriptors.items()
        }
        rows[pid] = _SavedProcess(process.facts, process.threads, opened, "\0".join(process.mappings), files)
    criu_images.write(images, FILE, zlib.compress(pack(records.plain(_Saved(rows, taken.contents))), 1))


def read(images: int) -> Fingerprint | None:
    """Return the original's fingerprint; None for an older file that has none.  Raises OSError or ValueError."""
    try:
        packed = criu_images.read(images, FILE)
    except FileNotFoundError:
        if criu_images.read_relay(images)["has_fingerprint"]:
            raise ValueError(f"{FILE} is missing, so the copy cannot be compared with the original") from None
        return None
    try:
        saved = stored.typed(unpack(zlib.decompressobj().decompress(packed, _MOST_BYTES)), _Saved, FILE)
    except (zlib.error, ValueError) as error:
        raise ValueError(f"{FILE} is damaged") from error
    taken = Fingerprint(contents=saved.contents)
    for pid, one in saved.processes.items():
        mappings = one.mappings.split("\0") if one.mappings else []
        taken.processes[pid] = Process(one.facts, one.threads, one.descriptors, mappings, one.files)
    return taken
