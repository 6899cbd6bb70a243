"""Shows a job /proc/PID/stat with another start time, and all other fields as they are at that moment.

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

from omcore.host.linux import procfs, syscalls
from omcore.pods.shim import processes
from omcore.pods.shim.carried import holding
from omcore.pods.shim.carried.agent import Agent, DescriptorPasser

PLACE = "/run/omview/stat"
_REAL = f"{PLACE}/proc"
_START = 22 - 3  # among the fields behind the name
_REFRESH_S = 0.1
_SPARE_FDS = 512
_F_SETOWN_EX, _F_OWNER_TID = 15, bytes(4)

# SIGIO goes to the thread itself.  The pod of a part reads signals for its parent, and could take one for the process.
_server: list[int] = []  # its thread ID, once it runs
_lock = _thread.allocate_lock()  # for the three below
_starts: dict[int, int] = {}
_leased: dict[int, int] = {}  # by PID: the file that the next reader gets
_given: dict[int, int] = {}  # files that a reader may still have open, and their PIDs


def start() -> None:
    """Start the stat file thread.  Call before the restore: older kernels refuse once the pod has a time namespace."""
    if os.path.isdir(_REAL):
        return
    os.makedirs(_REAL, exist_ok=True)
    for directory in (os.path.dirname(PLACE), PLACE):
        os.chmod(directory, 0o755)
    (started := _thread.allocate_lock()).acquire()
    try:
        _thread.start_new_thread(_serve, (started,))
    except RuntimeError as error:
        os.rmdir(_REAL)
        raise OSError(11, f"the pod cannot start a thread: {error}") from error
    started.acquire()


def cover(starts: dict[int, int]) -> None:
    """Show these start times in /proc/PID/stat from now on; raises OSError."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(soft, 2 * len(starts) + _SPARE_FDS)), hard))
    before = {mount.id for mount in procfs.mounts()}
    try:
        if not os.path.exists(f"{_REAL}/1"):
            syscalls.mount("proc", _REAL, "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
        for pid, ticks in starts.items():
            with _lock:
                _starts[pid] = ticks
                _renew(pid)
            if not os.path.islink(f"/proc/{pid}/stat"):
                _mount_link(pid)
    finally:
        if os.path.exists(processes.MOUNTS_NOTE):
            with open(processes.MOUNTS_NOTE, "a", encoding="ascii") as note:
                note.writelines(f" {mount.id}" for mount in procfs.mounts() if mount.id not in before)


def _mount_link(pid: int) -> None:
    path = f"{PLACE}/{pid}.link"
    if not os.path.islink(path):
        os.symlink(f"../..{PLACE}/{pid}", path)  # relative, for those who come through /proc/PID/root
    link = os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        syscalls.mount(f"/proc/self/fd/{link}", f"/proc/{pid}/stat", flags=syscalls.MS_BIND)
    finally:
        os.close(link)


def take_over_open_files() -> None:
    """Show old start times in the /proc/PID/stat files that the job already has open; raises OSError, SeizeError."""
    kernels = {f"/proc/{pid}/stat": pid for pid in _starts}
    ours = {f"{PLACE}/{pid}{procfs.DELETED}": pid for pid in _starts}
    for holder, fd, target in list(procfs.descriptors(processes.pids())):
        if target in ours:
            file = os.open(f"/proc/{holder}/fd/{fd}", os.O_RDWR | os.O_CLOEXEC)
            with _lock:
                _given[file] = ours[target]
        elif target in kernels and (info := procfs.fdinfo(holder, fd))["pos"] == "0":
            _replace(holder, fd, int(info["flags"], 8), kernels[target])
    if _server:
        syscalls.signal_thread(os.getpid(), _server[0], _signal.SIGIO)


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
    """Fill in a stat file whenever a reader's open() breaks its lease.  The shim has all signals blocked."""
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
            for file, pid in list(_given.items()):
                if _lease(file):  # so nobody else has it open
                    del _given[file]
                    _release(file)
                elif refresh:
                    _fill(file, pid)
            for pid, file in list(_leased.items()):
                if fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK:
                    try:
                        _renew(pid)
                    except OSError:  # /run is full, perhaps: the old file serves all readers until the next try
                        _fill(file, pid)
                        _lease(file, fcntl.F_UNLCK)
                        failed = True


def _renew(pid: int) -> None:
    """Replace a process's stat file with a new leased one, and release the old one to the waiting readers."""
    new = os.open(f"{PLACE}/new", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o400)
    try:
        os.fchmod(new, 0o644)
        _fill(new, pid)  # for a reader that comes just as the process is reaped
        fcntl.fcntl(new, _F_SETOWN_EX, _F_OWNER_TID + _server[0].to_bytes(4, sys.byteorder))
        fcntl.fcntl(new, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        os.rename(f"{PLACE}/new", f"{PLACE}/{pid}")
    except OSError:
        os.close(new)
        os.unlink(f"{PLACE}/new")
        raise
    old, _leased[pid] = _leased.get(pid, -1), new
    if old >= 0:
        _fill(old, pid)  # after the rename, so that it is newer than the open() of everybody who has found it
        _lease(old, fcntl.F_UNLCK)
        _given[old] = pid


def _fill(file: int, pid: int) -> None:
    """Write the current stat line with the old start time; the file keeps its last content once the process is gone."""
    try:
        with open(f"{_REAL}/{pid}/stat", "rb", buffering=0) as real:
            head, bracket, tail = real.read(4096).rpartition(b") ")
        fields = tail.split(b" ")
        fields[_START] = b"%d" % _starts[pid]
        text = head + bracket + b" ".join(fields)
        if os.pread(file, 4096, 0) != text:
            os.ftruncate(file, os.pwrite(file, text, 0))
    except (OSError, IndexError):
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
