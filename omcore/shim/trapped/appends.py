"""Sends a job's appends on a shared network disk through its home.

NFS has no atomic append, so two machines overwrite each other's lines.  Before the job opens a file with O_APPEND, the
shim therefore mounts home's view of that one file on it.  All appends then pass one kernel, the job's own reads see
them at once, and the rest of the disk stays direct.

Nothing can rename, link or remove a mount point.  So those calls are trapped too, and the mount is taken away first.
Where one of these steps is impossible, the job returns home.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import select
import stat
import struct
from collections.abc import Callable, Iterable

from omcore.capture import failures, image_entries, pod_processes
from omcore.capture.criu_fields import FileEntry
from omcore.capture.nfs import network_mounts
from omcore.host.linux import file_calls, procfs, seccomp, syscalls
from omcore.protocol.home_needs import LONGEST_SUBJECT, HomeNeed
from omcore.shim.home_root import HomeRoot
from omcore.shim.trapped import table
from omcore.shim.trapped.caller import HELD, Caller
from omcore.shim.view_calls import MOUNT_NAME

_MOST_MOUNTS = 64  # beyond that, those of closed files are taken away
_BRIEF_S = 0.2  # the shim serves nobody while it waits; after that the job's thread waits alone
_BEFORE_START_S = 20.0
_FLAGS_AT = {"open": 1, "openat": 2}
_HOW = struct.Struct("QQ")  # the flags and the mode of openat2()
_OWN_ACCESS = stat.S_IRUSR | stat.S_IWUSR


class Appends:
    """The appended files of one pod.  `ask_home` is `HomeCalls.error_for`."""

    def __init__(self, home: HomeRoot, ask_home: Callable[[int, HomeNeed], int]) -> None:
        self._home, self._ask_home = home, ask_home
        self._requests: dict[str, int] = {}  # by path, the connections on which the view has yet to answer

    @functools.cached_property
    def _mounts(self) -> network_mounts.CurrentMounts:
        return network_mounts.CurrentMounts()

    def rows(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap on this node."""
        return table.APPENDING | (table.CHANGING_NAMES if self._home.cached_twice else {})

    def error_of(self, caller: Caller, leaves_alone: Callable[[str], bool] | None) -> int:
        """Prepare a trapped call, and return 0 or `HELD`.  The shim must not walk into paths that it `leaves_alone`."""
        try:
            if caller.name in table.APPENDING:
                return self._before_open(caller, leaves_alone)
            if caller.name in table.CHANGING_NAMES and self._home.cached_twice and (served := self._served()):
                return self._before_change(caller, served, leaves_alone)
        except OSError, ValueError, struct.error:
            return 0  # the kernel refuses such arguments too, and names the error
        return 0

    def serve(self, paths: Iterable[str]) -> None:
        """Mount home's files on those of these paths that need it, while no job runs; raises OSError."""
        for path in paths:
            if self._is_direct(path) and os.path.isfile(path) and not self._mount(path, _BEFORE_START_S):
                raise TimeoutError(errno.ETIMEDOUT, "its home does not answer", path)

    def serve_output(self, path: str, umask: int) -> None:
        """Like `serve`, for a file that the job's start would create; raises OSError."""
        if self._is_direct(path):
            with contextlib.suppress(OSError):  # the start names the error
                _create(path, 0o666, umask, with_directories=True)
            self.serve([path])

    def serve_image(self, images: int) -> None:
        """Like `serve`, for the files that a job's images have open for appending; raises OSError or ValueError."""
        if self._home.cached_twice:
            files = image_entries.regular_files(image_entries.read(images, FileEntry))
            self.serve(file.path for file in files if is_appending(file.flags))

    def _before_open(self, caller: Caller, leaves_alone: Callable[[str], bool] | None) -> int:
        flags, mode = _flags_and_mode(caller)
        if not is_appending(flags):
            return 0
        (place,) = table.ON_PATHS[caller.name][1]
        path = caller.path_at(place, leaves_alone, follows=not flags & os.O_NOFOLLOW)
        need = HomeNeed("append", os.fsencode(path)[-LONGEST_SUBJECT:])
        if path.startswith("/dev/shm/"):
            return self._ask_home(caller.thread, need)
        if not self._is_direct(path):
            return 0
        if flags & os.O_CREAT and not os.path.lexists(path):
            if not _create_for(caller, path, flags, mode):
                return self._ask_home(caller.thread, need)
        elif flags & os.O_EXCL or not stat.S_ISREG(os.lstat(path).st_mode):
            return 0
        accesses = set() if path in self._requests else _accesses_to(path)
        if accesses - {os.O_RDONLY}:  # it writes there at a position, as after `>log`, so nobody else may append
            return 0
        if accesses and (error := self._ask_home(caller.thread, need)):  # its reader would not see the new lines
            return error
        try:
            return 0 if self._mount(path, _BRIEF_S) else HELD
        except OSError as error:
            failures.log(f"its home does not serve a file for appending: {error}")
            return self._ask_home(caller.thread, need)

    def _before_change(self, caller: Caller, served: list[str], leaves_alone: Callable[[str], bool] | None) -> int:
        paths = [caller.path_at(place, leaves_alone, follows=False) for place in table.ON_PATHS[caller.name][1]]
        for point in served:
            if not _is_within(point, filter(None, paths)) or _unmount(point):
                continue
            if _accesses_to(point) - {os.O_RDONLY}:
                need = HomeNeed("open log", os.fsencode(point)[-LONGEST_SUBJECT:])
                return self._ask_home(caller.thread, need)
            syscalls.unmount(point)  # as for `sed -i`, which has read all by now
            network_mounts.refresh([point])
        return 0

    def _is_direct(self, path: str) -> bool:
        """Return whether an append to a path without symbolic links would go through this node's own cache."""
        if not _is_within(path, self._home.cached_twice) or _is_within(path, self._home.direct_appends):
            return False
        mount = network_mounts.mount_at(path, self._mounts.table())
        if mount and mount.source == MOUNT_NAME and mount.point == path:
            # If another machine has replaced the file, this look makes the kernel drop our mount.
            network_mounts.refresh([path])
            mount = network_mounts.mount_at(path, self._mounts.table())
        return mount is not None and mount.source != MOUNT_NAME

    def _served(self) -> list[str]:
        """Return the paths on which a file of home's is mounted."""
        of_view = (mount.point for mount in self._mounts.table() if mount.source == MOUNT_NAME)
        return [
            point for point in of_view if _is_within(point, self._home.cached_twice) and file_calls.is_regular(point)
        ]

    def _mount(self, path: str, within_s: float) -> bool:
        """Mount home's file on a path.  Returns False while the view has not answered; raises OSError."""
        if path in self._requests:
            within_s = 0.0
        else:
            self._requests[path] = self._home.request_file(path)
        answer = select.poll()
        answer.register(self._requests[path], select.POLLIN)
        if not answer.poll(within_s * 1000):
            return False
        mount = self._home.receive_file(self._requests.pop(path))
        try:
            network_mounts.refresh([path])
            if file_calls.status(mount, cached=True).identity[1] != os.lstat(path).st_ino:
                raise OSError(errno.ESTALE, "its home has another file under that name", path)
            self._make_room()
            syscalls.attach_mounts(mount, path)
        finally:
            os.close(mount)
        return True

    def _make_room(self) -> None:
        for point in self._served()[:-_MOST_MOUNTS]:
            _unmount(point)


def is_appending(flags: int) -> bool:
    """Return whether a file that is opened with these flags can be appended to."""
    return bool(flags & os.O_APPEND and flags & os.O_ACCMODE and not flags & os.O_PATH)


def _is_within(path: str, places: Iterable[str]) -> bool:
    return any(f"{path}/".startswith(f"{place}/") for place in places)


def _flags_and_mode(caller: Caller) -> tuple[int, ...]:
    if caller.name == "openat2":
        return _HOW.unpack(caller.memory(caller.arguments[2], _HOW.size))
    at = _FLAGS_AT[caller.name]
    return caller.arguments[at], caller.arguments[at + 1]


def _create_for(caller: Caller, path: str, flags: int, mode: int) -> bool:
    """Create a file for an open() that is about to be made; False if that call would notice.  Raises OSError."""
    status = procfs.status(caller.thread)
    umask = int(status["Umask"], 8)
    owner = int(status["Uid"].split()[-1]), int(status["Gid"].split()[-1])
    if flags & os.O_EXCL or mode & ~umask & _OWN_ACCESS != _OWN_ACCESS or owner != (os.geteuid(), os.getegid()):
        return False
    with syscalls.WithoutCapabilities() if os.geteuid() else contextlib.nullcontext():
        _create(path, stat.S_IMODE(mode), umask)
    return True


def _create(path: str, mode: int, umask: int, with_directories: bool = False) -> None:
    """Only the kernel knows whether a default ACL takes the place of the umask, so that is set for the call."""
    usual = os.umask(umask)
    try:
        if with_directories:
            os.makedirs(os.path.dirname(path), exist_ok=True)
        with contextlib.suppress(FileExistsError):  # another machine has been quicker
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode))
    finally:
        os.umask(usual)


def _accesses_to(path: str) -> set[int]:
    """Return the access modes with which the job has a file open."""
    accesses = set()
    for pid, fd, link in procfs.descriptors(pod_processes.pids()):
        if link == path:
            with contextlib.suppress(OSError):  # it was closed
                accesses.add(int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE)
    return accesses


def _unmount(point: str) -> bool:
    """Uncover the node's own file; False if the job still has home's open."""
    try:
        syscalls.unmount_unused(point)
    except OSError as error:
        return error.errno != errno.EBUSY
    network_mounts.refresh([point])
    return True
