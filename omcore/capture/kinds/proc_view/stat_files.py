"""Shows a job /proc/PID/stat with its old start and CPU times, and edited files for its deputies, as of that moment.

A symbolic link is mounted on the kernel's file.  It leads to a file in the pod's /run on which the pod holds a lease,
so whoever opens it waits.  A thread of the pod then puts a new file in its place for the next reader, fills the old one
from a second mount of /proc, and lets the reader continue.  The kernel removes the link together with the process.

It differs from the kernel's file in that open() fails with O_NONBLOCK or O_NOFOLLOW, and that a file which stays open
is refreshed only ten times a second.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would load much more into every pod
import _thread
import fcntl
import os
import resource
import sys
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.tracing import holding
from omcore.capture.tracing.agent import Agent, DescriptorPasser
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.kernel import thread_starter

File = tuple[int, str]
"""A PID, and the name of a file in its directory."""
PLACE = "/run/omview/stat"
_REAL = f"{PLACE}/proc"
TIMES, START = (14, 15, 16, 17), 22  # fields of proc_pid_stat(5)
_EDITED = ("stat", "status", "statm", "comm", "cmdline")
_REFRESH_S = 0.1
_SPARE_FDS = 512
_F_SETOWN_EX, _F_OWNER_TID = 15, bytes(4)
_plain_fork = os.fork

# SIGIO goes to the thread itself.  The pod of a part reads signals for its parent, and could take one for the process.
_server: list[int] = []  # its thread ID, once it runs
_lock = _thread.allocate_lock()  # for the five below
_starts: dict[int, int] = {}
_earlier_ticks: dict[int, Callable[[], list[int]]] = {}
_editors: dict[int, Callable[[str, bytes], bytes]] = {}
_leased: dict[File, int] = {}  # what the next reader gets
_given: dict[int, File] = {}  # what a reader may still have open


def start() -> None:
    """Start the thread that serves the files, unless it runs; raises OSError."""
    if os.path.isdir(_REAL):
        return
    os.makedirs(_REAL, exist_ok=True)
    for directory in (os.path.dirname(PLACE), PLACE):
        os.chmod(directory, 0o755)
    (started := _thread.allocate_lock()).acquire()
    try:
        thread_starter.start(lambda: _serve(started))
    except RuntimeError as error:
        os.rmdir(_REAL)
        raise OSError(11, f"the pod cannot start a thread: {error}") from error
    started.acquire()
    os.fork = _fork_without_own_lease


def _fork_without_own_lease() -> int:
    """Take the place of os.fork(), wherever the pod calls it.

    Python's own opens /proc/self/stat while no other thread can run, so nobody would release the lease.
    """
    with _lock:
        if (own := _leased.get((os.getpid(), "stat"))) is not None:
            _lease(own, fcntl.F_UNLCK)
            _wake_server()  # it makes a new leased file, as soon as it gets the lock
        if (pid := _plain_fork()) == 0:
            os.fork = _plain_fork
        return pid


def _wake_server() -> None:
    if _server:
        syscalls.signal_thread(os.getpid(), _server[0], _signal.SIGIO)


def cover(starts: dict[int, int]) -> None:
    """Show these start times in /proc/PID/stat from now on; raises OSError."""
    with _lock:
        _starts.update(starts)
    files = [(pid, "stat") for pid in starts]
    _offer(files)
    _mount_links(files)


def add_times(pid: int, earlier_ticks: Callable[[], list[int]]) -> None:
    """Add these to the four CPU times of a process, if `cover` has given it a file."""
    with _lock:
        if pid in _starts:
            _earlier_ticks[pid] = earlier_ticks


def unedited(pid: int) -> procfs.Stat:
    """Return what the kernel has in /proc/PID/stat; raises OSError."""
    return procfs.parse_stat(procfs.read_file(f"{_REAL}/{pid}/stat")) if pid in _starts else procfs.stat(pid)


def edit(pid: int, editor: Callable[[str, bytes], bytes]) -> None:
    """Prepare `mount_edited`.  `editor` gets the name and the content of one of the kernel's files.  Raises OSError."""
    start()
    with _lock:
        _editors[pid] = editor
    _offer([(pid, name) for name in _EDITED])


def mount_edited(pid: int) -> None:
    """Show the edited files of a process from now on; a fork of PID 1 can do this too.  Raises OSError."""
    _mount_links([(pid, name) for name in _EDITED if (pid, name) in _leased])


def edited() -> list[int]:
    """Return the processes that have an editor."""
    return list(_editors)


def stop_editing(pids: list[int]) -> None:
    """Show the kernel's files of these processes again, except for a start time of `cover`; raises OSError."""
    for pid in pids:
        names = [name for name in _EDITED if name != "stat" or pid not in _starts]
        for name in names:
            if os.path.islink(f"/proc/{pid}/{name}"):
                syscalls.unmount(f"/proc/{pid}/{name}")
        with _lock:
            del _editors[pid]
            for file in [(pid, name) for name in names if (pid, name) in _leased]:
                _release(_leased.pop(file))
                os.unlink(_path(file))
                if os.path.islink(f"{_path(file)}.link"):
                    os.unlink(f"{_path(file)}.link")


def with_fields(line: bytes, values: dict[int, int]) -> bytes:
    """Return a line of /proc/PID/stat with other values in these fields."""
    head, bracket, tail = line.rpartition(b") ")
    fields = tail.split(b" ")
    for number, value in values.items():
        fields[number - 3] = b"%d" % value
    return head + bracket + b" ".join(fields)


def _path(file: File) -> str:
    return f"{PLACE}/{file[0]}.{file[1]}".removesuffix(".stat")


def _offer(files: list[File]) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = 2 * (len(files) + len(_leased)) + _SPARE_FDS
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(soft, needed)), hard))
    if not os.path.exists(f"{_REAL}/1"):
        syscalls.mount("proc", _REAL, "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
        _note_mount(_REAL)
    for file in files:
        with _lock:
            _renew(file)


def _mount_links(files: list[File]) -> None:
    for pid, name in files:
        if os.path.islink(place := f"/proc/{pid}/{name}"):
            continue
        path = _path((pid, name))
        if not os.path.islink(f"{path}.link"):
            os.symlink(f"../..{path}", f"{path}.link")  # relative, for those who come through /proc/PID/root
        link = os.open(f"{path}.link", os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            syscalls.mount(f"/proc/self/fd/{link}", place, flags=syscalls.MS_BIND)
        finally:
            os.close(link)
        _note_mount(place)


def _note_mount(place: str) -> None:
    if os.path.exists(pod_processes.MOUNTS_NOTE):
        fd = os.open(place, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            with open(pod_processes.MOUNTS_NOTE, "a", encoding="ascii") as note:
                note.write(" " + procfs.fdinfo("self", fd)["mnt_id"])
        finally:
            os.close(fd)


def take_over_open_files() -> None:
    """Show old start times in the /proc/PID/stat files that the job already has open; raises OSError, SeizeError."""
    kernels = {f"/proc/{pid}/stat": pid for pid in _starts}
    ours = {f"{PLACE}/{pid}{procfs.DELETED}": pid for pid in _starts}
    for holder, fd, target in list(procfs.descriptors(pod_processes.pids())):
        if target in ours:
            file = os.open(f"/proc/{holder}/fd/{fd}", os.O_RDWR | os.O_CLOEXEC)
            with _lock:
                _given[file] = ours[target], "stat"
        elif target in kernels and (info := procfs.fdinfo(holder, fd))["pos"] == "0":
            _replace(holder, fd, int(info["flags"], 8), kernels[target])
    _wake_server()


def _replace(holder: int, fd: int, flags: int, pid: int) -> None:
    file, passer = os.open(f"/proc/{pid}/stat", os.O_RDONLY | os.O_CLOEXEC), DescriptorPasser()

    def work(thread: int) -> int:
        with Agent(thread, thread) as agent:
            agent.replace(agent.take(passer, [file])[0], fd, flags)
        return 0

    try:
        holding.while_held(holder, work)
    finally:
        passer.close()
        os.close(file)


def _serve(started: _thread.LockType) -> None:
    """Fill in a file whenever a reader's open() breaks its lease.  The shim has all signals blocked."""
    _server.append(_thread.get_native_id())
    started.release()
    due, failed = 0.0, False
    while True:
        if _given or failed:
            _signal.sigtimedwait({_signal.SIGIO}, _REFRESH_S)
        else:
            _signal.sigwaitinfo({_signal.SIGIO})
        with _lock:
            failed = False
            if refresh := time.monotonic() > due:
                due = time.monotonic() + _REFRESH_S
            for file, which in list(_given.items()):
                if _lease(file):  # so nobody else has it open
                    del _given[file]
                    _release(file)
                elif refresh:
                    _fill(file, which)
            for which, file in list(_leased.items()):
                if fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK:
                    try:
                        _renew(which)
                    except OSError:  # /run is full, perhaps: the old file serves all readers until the next try
                        _fill(file, which)
                        _lease(file, fcntl.F_UNLCK)
                        failed = True


def _renew(which: File) -> None:
    """Replace a file with a new leased one, and release the old one to the waiting readers."""
    new = os.open(f"{PLACE}/new", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o400)
    try:
        os.fchmod(new, 0o644)
        _fill(new, which)  # for a reader that comes just as the process is reaped
        fcntl.fcntl(new, _F_SETOWN_EX, _F_OWNER_TID + _server[0].to_bytes(4, sys.byteorder))
        fcntl.fcntl(new, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        os.rename(f"{PLACE}/new", _path(which))
    except OSError:
        os.close(new)
        os.unlink(f"{PLACE}/new")
        raise
    old, _leased[which] = _leased.get(which, -1), new
    if old >= 0:
        _fill(old, which)  # after the rename, so that it is newer than the open() of everybody who has found it
        _lease(old, fcntl.F_UNLCK)
        _given[old] = which


def _fill(file: int, which: File) -> None:
    """Write what the file is to show now; it keeps its last content once the process is gone."""
    pid, name = which
    try:
        with open(f"{_REAL}/{pid}/{name}", "rb", buffering=0) as real:
            text = real.read()
        if pid in _editors:
            text = _editors[pid](name, text)
        elif name == "stat" and pid in _starts:
            earlier, now = _earlier_ticks[pid]() if pid in _earlier_ticks else [], procfs.parse_stat(text)
            times = {field: now.field(field) + ticks for field, ticks in zip(TIMES, earlier, strict=False)}
            text = with_fields(text, times | {START: _starts[pid]})
        if os.pread(file, len(text) + 1, 0) != text:
            os.ftruncate(file, os.pwrite(file, text, 0))
    except OSError, IndexError, ValueError:
        return


def _lease(file: int, kind: int = fcntl.F_WRLCK) -> bool:
    try:
        fcntl.fcntl(file, fcntl.F_SETLEASE, kind)
    except OSError:
        return False
    return True


def _release(file: int) -> None:
    _lease(file, fcntl.F_UNLCK)  # a fork of the pod may have the file too, and would keep the lease alive
    os.close(file)
