"""The view's second process, which has the namespaces with its mounts.

A process that waits for a FUSE mount of its own cannot even be killed, so the view never touches them.  It also stays
in the node's user namespace, from where it may look at the threads of all pods.

Linux mounts only a /dev/fuse that was opened in the mount's user namespace.  So for a user of root's engine, this
process enters the namespace while it still opens files as root, and lays in a stock.  Nobody can trace it or the view,
so the user gets mounts, but never the device.

A killed view keeps its devices open while one of its notices waits for a job that waits for the view, and nothing can
kill either.  This process then aborts the mounts.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import socket
import threading

import msgspec

from omcore.common.credentials import become, become_but_for_files
from omcore.common.writing import write_setting
from omcore.files.service.process import in_thread
from omcore.files.service.wire import BLOCK
from omcore.forwarding import fuse
from omcore.host.linux import file_calls, procfs, syscalls
from omcore.shim import view_calls
from omcore.shim.view_calls import MOUNT_NAME
from omcore.types import Account
from omcore.users.namespace import enter_user_namespace, map_to_themselves

MOUNT, COPY, SYNC, SHRINK, TOUCH, MOUNT_TRIPWIRES, COPY_TRIPWIRES = range(7)
_STAGE, _OF_TRIPWIRES = "/tmp", "/dev/shm"
_MOST_TOUCHES = 100
_STOCK = 400  # more than the mounts of a view
_VIEW_ENDED, _ABORT_S = signal.SIGUSR1, 1.0
_devices: list[int] = []


class Mounter:
    """The view's end.  Create it before any thread, and before becoming `owner`."""

    def __init__(self, owner: Account | None = None) -> None:
        self._orders, theirs = syscalls.socketpair()
        self._pid = os.fork()
        if self._pid == 0:
            try:
                os.close(self._orders)
                _serve(theirs, owner)
            finally:
                os._exit(0)
        os.close(theirs)

    def order(self, what: int, path: bytes = b"") -> list[int]:
        """Have something done, and return the descriptors that result.  Blocks; raises OSError."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                syscalls.send_fds(self._orders, [theirs.fileno()])
            view_calls.send(ours.fileno(), (what, path), [])
            data, descriptors = view_calls.receive(ours.fileno(), None)
        if error := msgspec.msgpack.decode(data, type=int):
            raise OSError(error, f"home's files cannot be mounted: {os.strerror(error)}")
        return descriptors

    def device_at(self, path: bytes) -> str:
        """Return the device of the latest mount for this path, or "" if that has been detached."""
        point = _STAGE + os.fsdecode(path).rstrip("/")
        found = [
            mount.device for mount in procfs.mounts(self._pid) if (mount.point, mount.source) == (point, MOUNT_NAME)
        ]
        return found[-1] if found else ""


def _serve(orders: int, owner: Account | None) -> None:
    os.dup2(os.open("/dev/null", os.O_WRONLY), 1)
    syscalls.set_name(b"omview-mounts")
    refusal, points = 0, list[str]()
    try:
        _enter() if owner is None else _enter_as(owner)
    except OSError as error:
        refusal = error.errno or errno.EPERM
    signal.pthread_sigmask(signal.SIG_BLOCK, {_VIEW_ENDED, signal.SIGTERM})  # it must outlast the view
    syscalls.signal_at_death_of_parent(_VIEW_ENDED)
    in_thread(_take_orders, orders, points, refusal)
    signal.sigwait({_VIEW_ENDED})
    if not refusal:
        _abort(points)


def _take_orders(orders: int, points: list[str], refusal: int) -> None:
    try:
        while came := syscalls.receive_fds(orders, 1):
            in_thread(_answer, came[0], points, refusal)
    finally:
        os.kill(os.getpid(), _VIEW_ENDED)


def _abort(points: list[str]) -> None:
    """Either way may be closed: the first needs fusectl, and the second root or a recent kernel."""
    for mount in procfs.mounts():
        if mount.source == MOUNT_NAME and mount.point in map(os.path.normpath, points):
            with contextlib.suppress(OSError):
                write_setting(f"/sys/fs/fuse/connections/{mount.device.partition(':')[2]}", "abort", "1")
    for point in sorted(points, reverse=True):
        done = threading.Event()
        in_thread(_force, point, done)  # the way there may lead through a mount that has not been aborted yet
        done.wait(_ABORT_S)


def _force(point: str, done: threading.Event) -> None:
    with contextlib.suppress(OSError):
        syscalls.abort_mount(point)
    done.set()


def _enter_as(owner: Account) -> None:
    become_but_for_files(owner.uid, owner.gid, list(owner.groups))
    try:
        syscalls.set_undumpable()
        _enter_with_groups(owner)
        _leave_mounts()
        _devices.extend(fuse.open_device() for _ in range(_STOCK))
    finally:
        become(owner.uid, owner.gid, None)
        syscalls.set_undumpable()


def _enter_with_groups(owner: Account) -> None:
    """Make a user namespace that knows the owner's groups, as their pods do.  Only a process outside can map those."""
    awaited, entered = os.pipe()
    if (mapper := os.fork()) == 0:
        status = 1
        try:
            os.close(entered)
            os.read(awaited, 1)
            syscalls.hold_identity_capabilities()
            map_to_themselves(os.getppid(), owner.uid, [owner.gid, *owner.groups])
            status = 0
        finally:
            os._exit(status)
    os.close(awaited)
    try:
        syscalls.unshare(syscalls.CLONE_NEWUSER)
    finally:
        os.close(entered)
        has_failed = os.waitpid(mapper, 0)[1]
    if has_failed:
        raise PermissionError(errno.EPERM, "its groups cannot be mapped")


def _enter() -> None:
    if os.getuid():
        enter_user_namespace(os.getuid(), os.getgid())
    _leave_mounts()


def _leave_mounts() -> None:
    syscalls.unshare(syscalls.CLONE_NEWNS)
    syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)


def _answer(caller: int, points: list[str], refusal: int) -> None:
    descriptors: list[int] = []
    with contextlib.suppress(OSError):
        what, path = msgspec.msgpack.decode(view_calls.receive(caller, None)[0], type=tuple[int, bytes])
        try:
            descriptors = [] if refusal else _perform(what, _STAGE + os.fsdecode(path), points)
        except OSError as error:
            refusal = error.errno or errno.EIO
        view_calls.send(caller, refusal, descriptors)
    for fd in (caller, *descriptors):
        os.close(fd)


def _perform(what: int, path: str, points: list[str]) -> list[int]:
    if what in (MOUNT_TRIPWIRES, COPY_TRIPWIRES):
        path = _OF_TRIPWIRES
    if what in (MOUNT, MOUNT_TRIPWIRES):
        device = fuse.mount(MOUNT_NAME, path, BLOCK, _devices.pop() if _devices else None)
        points.append(path)
        return [device]
    if what in (COPY, COPY_TRIPWIRES):
        return [syscalls.copy_mounts(path)]
    if what == TOUCH:
        for _ in range(_MOST_TOUCHES):  # the kernel keeps no answer that a recall has overtaken
            if os.lstat(path).st_mode == file_calls.status(-1, os.fsencode(path), cached=True).mode:
                break
    elif what == SYNC:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            syscalls.syncfs(fd)
        finally:
            os.close(fd)
    else:
        for point in set(points):  # the only way to have the kernel forget just what is not in use
            with contextlib.suppress(OSError):
                syscalls.mount("none", point, flags=syscalls.MS_REMOUNT | syscalls.MS_NOSUID | syscalls.MS_NODEV)
    return []
