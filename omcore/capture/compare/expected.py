"""What a move may change in a program, and why.  Any other difference rolls the move back.

`make docs` writes the manual's list from this table.  A row without a test names something that no fingerprint holds.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection

import msgspec

from omcore.capture.compare import stand_ins
from omcore.capture.compare.descriptors import Facts
from omcore.capture.kinds.descriptors.fish_notifier import is_notifier
from omcore.capture.temp_files.home_search import SEMAPHORES, SERVED
from omcore.host.linux import procfs, syscalls

PROCESS, THREAD, DESCRIPTOR, MAPPING = "process", "thread", "descriptor", "mapping"
STACK_POINTER, HIDDEN = "stack pointer", "hidden"
_PATHS = ("file", "program", "working directory")
_BOOKKEEPING = ("ac", "nr", "sd", "uw", "um", "ui", "dw", "me", "mm", "gu", "ar", "de", "bt")
_OF_PROGRAMS = ("mw", "ms", "sh", "gd", "lo", "lf", "sr", "rr", "dc", "dd", "wf", "hg", "nh", "mg", "sl", "dp", "ht")
_OF_A_STOP = (17, 18, 19, 20, 21, 22, 28)  # SIGCHLD, SIGCONT, the four that stop, SIGWINCH
_HANG_UP, _EVENTS = 0x18, 0x0FFFFFE7  # of an epoll entry: EPOLLERR and EPOLLHUP; all others that it can wait for
_OF_LIBC = 0b11 << 31  # signals 32 and 33
_EXCL_UNLINK = 0x4000000  # of an inotify watch
MAY_SINK_TO = {
    "processes": 1024,
    "pending signals": 1024,
    "locked memory": 0,
    "core file size": 0,
    "open files": 65536,
    "nice priority": 0,
    "realtime priority": 0,
    "resident set": 0,  # Linux enforces neither this nor the next
    "file locks": 0,
}
"""How far a soft limit may drop on a node with a lower hard limit.  The others may not drop at all."""
_OF_TIMERS = (14, 26, 27)  # SIGALRM, SIGVTALRM, SIGPROF


class Difference(msgspec.Struct, frozen=True):
    """One property (`fact`) that differs between the original and the copy.

    `old`, `new`: all properties of the same object, such as a descriptor.  `process`: those of the original process.
    """

    pid: int
    kind: str
    name: str
    fact: str
    before: str
    after: str
    old: Facts = {}
    new: Facts = {}
    process: Facts = {}


class Surroundings(msgspec.Struct):
    """The circumstances of a restore that explain expected differences, such as the new pod's pipes and terminal."""

    streams: Collection[str] = ()  # the identities of the pod's pipes and terminal
    outsider: int = 0  # the root's PID if the original had no pod of its own
    rehearsal: bool = False  # a trial restore, without locks and without the bytes in named pipes
    relayed: Collection[str] = ()  # the identities of a worker's sockets to its server


class Expected(msgspec.Struct, frozen=True):
    """One kind of difference that a move may cause, with its reason and a test that recognises it."""

    what: str
    why: str
    test: Callable[[Difference, Surroundings], bool] | None = None


def _stream(one: Difference, around: Surroundings) -> bool:
    kept = one.fact in ("existence", "close-on-exec flag")
    can_block = one.old.get("type") != "-"  # unlike a regular file
    kept |= one.fact == "flags" and can_block and bool((int(one.before, 8) ^ int(one.after, 8)) & os.O_NONBLOCK)
    return one.kind == DESCRIPTOR and one.new.get("identity") in around.streams and not kept


def _forwarded(one: Difference, _: Surroundings) -> bool:
    if not one.new.get("file", "").startswith(f"{SERVED}/"):
        return False
    if one.kind == MAPPING:
        return one.new["file"] == SEMAPHORES or one.fact in ("file", "identity", "flag sh", "flag mw")
    if one.old.get("type") == "c":  # its terminal
        return one.fact not in ("existence", "flags", "close-on-exec flag")
    if one.fact == "position":  # for these two, see forwarding/kept_files.py
        return one.after == "0" and int(one.new["flags"], 8) & os.O_ACCMODE == os.O_WRONLY
    if one.fact == "locks":
        return not one.after and all("FLOCK" in lock for lock in one.before.split("; "))
    return one.fact in ("file", "type", "identity")


def _relayed(one: Difference, around: Surroundings) -> bool:
    return one.fact == "unread bytes" and one.new.get("identity") in around.relayed


def _same_file(one: Difference, _: Surroundings) -> bool:
    return one.fact in _PATHS and one.before.startswith("/") and os.path.realpath(one.before) == one.after


def _shipped_library(one: Difference, _: Surroundings) -> bool:
    set_aside = one.fact == "file" and one.after.startswith("/run/shipped-libraries/")
    return set_aside and one.after.endswith(f"-{os.path.basename(one.before)}")


def _lost_name(one: Difference, _: Surroundings) -> bool:
    if one.fact not in _PATHS or not one.before.endswith(procfs.DELETED):
        return False
    directory = one.fact == "working directory" or one.old.get("type") == "d"  # which cannot have another name
    gone = one.after.endswith(procfs.DELETED) or one.before.startswith("/proc/")
    return one.after.startswith("/") and (gone or not directory)


def _renamed_by_nfs(one: Difference, _: Surroundings) -> bool:
    if one.fact not in _PATHS or not (before := _nfs_inode(one.before)):
        return False
    put_back = f"{os.stat(one.before).st_ino:016x}" if os.path.exists(one.before) else before  # by a restart
    return _nfs_inode(one.after) in (before, put_back)


def _nfs_inode(path: str) -> str:
    """Extract the inode from a deleted NFS file's name: ".nfs", 16 digits of inode, 8 of a client counter."""
    name = os.path.basename(path).removesuffix(procfs.DELETED)
    return name[4:20] if name.startswith(".nfs") and len(name) == 28 else ""


def _bookkeeping(one: Difference, _: Surroundings) -> bool:
    if one.kind != MAPPING or not one.fact.startswith("flag "):
        return False
    word = one.fact.removeprefix("flag ")
    return word in _BOOKKEEPING or (one.before == "absent" and word not in _OF_PROGRAMS)


def _lacking_here(one: Difference, _: Surroundings) -> bool:
    named = one.kind == MAPPING and one.fact == "file" and one.before.startswith(("[anon:", "[anon_shmem:"))
    return named or (one.fact == "flag sl" and not syscalls.has_mseal())


def _read_only_for_good(one: Difference, _: Surroundings) -> bool:
    if one.fact not in ("flag sh", "flag mw") or "mw" in one.old["VmFlags"]:
        return False
    return one.old["file"].startswith("/SYSV") or (one.fact == "flag sh" and one.old["file"].endswith(procfs.DELETED))


def _signals_of_libc(one: Difference, _: Surroundings) -> bool:
    return one.fact == "sigmask" and not (int(one.before, 16) ^ int(one.after, 16)) & ~_OF_LIBC


def _epoll_entry(one: Difference, _: Surroundings) -> bool:
    if one.fact != "entries" or "eventpoll" not in one.old["file"]:
        return False
    before, after = (
        [(fd, int(events, 16), data) for fd, _, events, _, data in map(str.split, filter(None, entries.split("; ")))]
        for entries in (one.before, one.after)
    )
    alike = [
        sorted((events if events & _EVENTS else events & ~_HANG_UP, data) for _, events, data in entries)
        for entries in (before, after)
    ]
    return alike[0] == alike[1] and len({fd for fd, _, _ in before} - {fd for fd, _, _ in after}) <= 1


def _unlinked_children(one: Difference, _: Surroundings) -> bool:
    if one.fact != "entries" or "inotify" not in one.old["file"]:
        return False
    before, after = (
        sorted(
            (watch, int(mask, 16) & ~_EXCL_UNLINK) for watch, _, mask in (one.partition(" mask:") for one in entries)
        )
        for entries in (filter(None, text.split("; ")) for text in (one.before, one.after))
    )
    return before == after


def _signal_of_the_pause(one: Difference, _: Surroundings) -> bool:
    if not one.fact.startswith("pending signal "):
        return False
    number = int(one.fact.rpartition(" ")[2])
    by_timer = number in _OF_TIMERS or f"signal: {number}/" in one.process.get("timers", "")
    return one.before == "absent" or number in _OF_A_STOP or by_timer


def entered_handler(one: Difference, _: Surroundings) -> bool:
    """Return whether a thread of the copy has entered a handler just before it stopped, which blocks further signals.

    If the original has done so instead, it has taken a signal that the copy never gets.  That passes only if its
    stack pointer is unknown, as in the fingerprints of an older file.
    """
    if not (one.fact.startswith("blocked signal ") or one.fact == STACK_POINTER):
        return False
    before, after = (int(facts["blocked signals"], 16) for facts in (one.old, one.new))
    if not (before ^ after) & int(one.process["handled signals"], 16):
        return False
    if STACK_POINTER not in one.old:
        return before | after in (before, after)
    return before | after == after and one.old[STACK_POINTER] != one.new.get(STACK_POINTER)


def _terminal_name(one: Difference, _: Surroundings) -> bool:
    return one.old.get("file") == "/dev/tty" and one.new.get("file", "").startswith("/dev/pts/") and one.fact == "file"


def _pipe_of_fish(one: Difference, around: Surroundings) -> bool:
    is_replaced = around.outsider > 0 and is_notifier(one.old.get("file", "")) and one.new.get("type") == "p"
    return is_replaced and one.fact in ("file", "identity", "unread bytes", "mode")


def _left_out_of_rehearsal(one: Difference, around: Surroundings) -> bool:
    in_named_pipe = one.fact in ("unread bytes", "capacity") and one.old.get("file", "").startswith("/")
    return around.rehearsal and (
        one.fact == "locks" or in_named_pipe or stand_ins.explain(one.fact, one.after, one.new.get("file", ""))
    )


def _session(one: Difference, around: Surroundings) -> bool:
    return around.outsider > 0 and (one.fact, one.after) in (("session", "1"), ("process group", str(around.outsider)))


def _limit_of_node(one: Difference, _: Surroundings) -> bool:
    if not one.fact.startswith("limit on "):
        return False
    name, words = one.fact.removeprefix("limit on "), f"{one.before}:{one.after}".replace("unlimited", str(2**64))
    soft, hard, new_soft, new_hard = map(int, words.split(":"))
    ours = (line.split()[len(name.split()) + 2] for line in _own_limits() if line.startswith(f"Max {name} "))
    capped = new_hard < hard and str(new_hard) in ours and new_soft == min(soft, new_hard)
    return capped and new_soft >= min(soft, MAY_SINK_TO.get(name, soft))


def _own_limits() -> list[str]:
    return procfs.read("self", "limits").decode().splitlines()


def _hidden_status(one: Difference, _: Surroundings) -> bool:
    return one.fact == "exit status" and HIDDEN in (one.before, one.after) and "" not in (one.before, one.after)


def _listing(one: Difference, _: Surroundings) -> bool:
    return one.fact == "position" and one.old.get("type") == "d" and "0" not in (one.before, one.after)


TABLE = (
    Expected(
        "The host name, and the numbers of devices, inodes and mounts",
        "They belong to the node. An SQLite database must keep its inode number. For other programs that "
        "[compare these numbers](behaviour/move-rules.md#device-and-inode-numbers), a change is named as a loss.",
    ),
    Expected(
        "The device and inode numbers that glibc's loader has noted for each library",
        "They are set to the present ones, so that `dlopen()` takes no other file for a loaded library.",
    ),
    Expected(
        "The pipes and the terminal that `omview run` or a deputy gave it",
        "They are recreated on the new node, with the bytes that were in them.",
        _stream,
    ),
    Expected(
        "The pipes, semaphores, common logs, locked files and files in `/tmp` of a [worker](behaviour/workers.md)",
        "They stay in its job, and files in its pod act as proxies.",
        _forwarded,
    ),
    Expected(
        "The unread bytes in a socket between a worker and its job",
        "They stay in the job, and are relayed when the worker has resumed.",
        _relayed,
    ),
    Expected(
        "The path of a file, where a symbolic link on the way differs between the nodes",
        "The file is opened again by the path that it had.",
        _same_file,
    ),
    Expected(
        "The path of a library that was shipped to a node with a newer C library",
        "It is kept beside the node's own; see [files](behaviour/file-rules.md).",
        _shipped_library,
    ),
    Expected(
        "The name that `/proc` shows for a deleted file",
        "It comes back as a memory file, by another name that it still has, as `#NUMBER`, or as `.deleted-…`. Other "
        "programs can see a name for a moment only if it is a program, a named pipe, in `/dev/shm`, or on a disk "
        "without `O_TMPFILE`.",
        _lost_name,
    ),
    Expected(
        "The last digits of the name `.nfs…` that NFS gives to a deleted file",
        "Each node has its own counter for these names. The digits before them, the inode, must be that file's.",
        _renamed_by_nfs,
    ),
    Expected(
        "Flags of a mapping that the kernel or the file system sets, and branch protection on ARM",
        "They depend on the node's kernel and mounts.",
        _bookkeeping,
    ),
    Expected(
        "The name of a mapping, and its seal on Linux before 6.10",
        "The new node's kernel may lack them; the program then runs as it would have if it had started there.",
        _lacking_here,
    ),
    Expected(
        "Whether a read-only mapping of a deleted file or of System V memory could be made writable",
        "It stays read-only, and still shows the same memory.",
        _read_only_for_good,
    ),
    Expected(
        "Signals 32 and 33 in the mask of a signalfd",
        "The C library keeps them for itself, and CRIU uses that library to make the mask.",
        _signals_of_libc,
    ),
    Expected(
        "A spent one-shot epoll entry of a listener, a timer or a full socket may report a hang-up",
        "The kernel marks an entry as spent only when it fires, and these cannot be made to fire.",
        _epoll_entry,
    ),
    Expected(
        "The flag `IN_EXCL_UNLINK` of an inotify watch",
        "CRIU drops it. The program then also gets events for deleted files that are still open.",
        _unlinked_children,
    ),
    Expected(
        "Pending signals of timers, of children and of the terminal's size",
        "Timers keep running while the job is frozen, and the traces of the stop are removed when it resumes.",
        _signal_of_the_pause,
    ),
    Expected(
        "The signal mask and stack pointer of a thread that has just begun to handle a signal",
        "They are the old ones again when the handler returns.",
        entered_handler,
    ),
    Expected(
        "The name `/dev/tty`, which may become `/dev/pts/N`",
        "It is the same terminal, and CRIU cannot open it by the first name.",
        _terminal_name,
    ),
    Expected(
        "The named pipe by which an adopted fish 3 hears of new universal variables is a deleted one of its own",
        "All fish of a user on one machine share it. The variables themselves are in a file.",
        _pipe_of_fish,
    ),
    Expected(
        "The session and process group of a part or an adopted process",
        "Their leaders stay behind, so it gets a group of its own.",
        _session,
    ),
    Expected(
        "The exit status that `/proc` shows for a child that a signal has killed and that was not waited for",
        "Recent kernels show an ordinary user 0 there after a move. `wait()` gives the right status.",
        _hidden_status,
    ),
    Expected(
        "The position in a directory that was read to its end",
        "A position means something only in the very same directory.",
        _listing,
    ),
    Expected(
        "A hard limit (`ulimit -H`) that is lower on the new node; it stays so afterwards",
        "Linux derives some from the size of the memory. A soft limit may drop with it only for locked memory, core "
        "files, priorities, `ulimit -m` and `-x`, processes and pending signals (to 1024), and open files (to 65536). "
        "A job that needs more, or has locked more memory than the node allows, is refused before the freeze.",
        _limit_of_node,
    ),
    Expected(
        "The supplementary groups, unless the job is root's",
        "The job has exactly those that its user has on the new node: the engine's, or with "
        "[the system engine](all-users.md) those of the user database. They decide which files it can open.",
    ),
    Expected(
        "The local time zone with `--files check`, unless `TZ` is set",
        "It is the node's `/etc/localtime`, which a program may read again at any time. To keep one zone, start the "
        "job with it: `TZ=Europe/Rome omview run …`.",
    ),
    Expected(
        "Processor affinity, priorities and similar settings that the new node cannot apply",
        "They are remembered, and reapplied on a node that can.",
    ),
    Expected(
        "A new mapping of 64 KiB, if the move interrupted a large write, or a timed wait outside the shared C library",
        "It holds the code that finishes the call. A stack cannot be unwound from there, so a thread that is cancelled "
        "in that very call runs no C++ destructors.",
    ),
    Expected(
        "New mappings of 260 KiB, and a few instructions of the C library",
        "They let the [CPU clocks](behaviour/move-rules.md#cpu-clocks) continue, and have a check of their own.",
    ),
    Expected(
        "The argument registers after a timed wait in the shared C library",
        "They hold the time that was left. The library's callers expect these registers to change.",
    ),
    Expected(
        "The moments and overruns of timers, in a few cases",
        "Linux does not show all about a timer; see [timers](behaviour/move-rules.md#timers).",
    ),
    Expected(
        "`setpgid()` of a child that has called `exec` succeeds, instead of failing with `EACCES`",
        "CRIU makes every process by `fork`, and Linux has no call that marks it otherwise.",
    ),
    Expected(
        "Under another kernel: the vDSO, which is the kernel's code for reading clocks",
        "The old one stays, and calls the new one. A thread inside it makes the move try again; a signal handler that "
        "has interrupted it is not detected, and the program can crash when that returns.",
    ),
    Expected(
        "On another kind of processor: a size in the dynamic loader, and a new page for each signal frame",
        "They make room for its registers; see [processors](behaviour/processors.md).",
    ),
)


def is_expected(difference: Difference, around: Surroundings) -> bool:
    """Return whether a move is allowed to cause this difference between the original and the copy."""
    return _left_out_of_rehearsal(difference, around) or any(row.test(difference, around) for row in TABLE if row.test)
