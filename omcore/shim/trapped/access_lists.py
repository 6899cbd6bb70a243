"""Keeps an ordinary user's job from opening a file to its whole group when it copies the file's ACL.

With an ACL, the group's bits in a mode are a mask, and may allow far more than the group has.  `cp -p` and `sed -i`
set that mode also if they cannot set the ACL, and in a user namespace they often cannot:

- The kernel passes no ACL to or from home's files.  The shim makes those calls under another name.
- Elsewhere it refuses an ACL that names other users or groups.  The call still fails, but the shim first sets that ACL
  without them, so that the mode changes only the mask.
"""

from __future__ import annotations

import errno
import functools
import os
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.nfs.network_mounts import CurrentMounts
from omcore.capture.temp_files.file_state import ACLS
from omcore.host.linux import file_calls, procfs, seccomp, syscalls
from omcore.shim.trapped.caller import Caller
from omcore.shim.view_calls import ACL_PREFIX, MOUNT_NAME

_HEADER_BYTES, _ENTRY = 4, struct.Struct("<HHI")  # an entry has a tag, rights and an id
_NAMED_USER, _GROUP, _NAMED_GROUP, _MASK, _OTHERS = 0x02, 0x04, 0x08, 0x10, 0x20
_SMALLEST_WITH_NAMES = _HEADER_BYTES + 5 * _ENTRY.size
_LARGEST = 1 << 16
_SIZE = 3  # the argument
_MAY_HAVE_NAMES = [[seccomp.within(_SIZE, _SMALLEST_WITH_NAMES), seccomp.Test(_SIZE, 7, _HEADER_BYTES, _HEADER_BYTES)]]

AT_HOME: dict[str, seccomp.Condition] = dict.fromkeys(("setxattr", "lsetxattr", "fsetxattr"), _MAY_HAVE_NAMES)
AWAY: dict[str, seccomp.Condition] = {
    f"{subject}{action}xattr": seccomp.ALWAYS for subject in ("", "l", "f") for action in ("get", "set", "remove")
}
"""The calls to trap."""


def result_of(caller: Caller, leaves_alone: Callable[[str], bool] | None = None) -> int | None:
    """Make a trapped call on an ACL, and return its result; None if the kernel is to make it."""
    if caller.name not in AWAY or os.geteuid() == 0:
        return None
    try:
        if (name := caller.text(1)) not in ACLS or (file := _open_subject(caller, leaves_alone)) is None:
            return None
    except OSError:
        return None  # the kernel names the error
    try:
        return _make_call(caller, f"/proc/self/fd/{file}", name, _is_homes(file))
    except OSError as error:
        return -(error.errno or errno.EIO)
    finally:
        os.close(file)


def _open_subject(caller: Caller, leaves_alone: Callable[[str], bool] | None) -> int | None:
    if caller.name.startswith("f"):
        if leaves_alone and leaves_alone(caller.file(0)):
            return None
        return os.open(f"/proc/{caller.thread}/fd/{caller.signed(0)}", os.O_PATH | os.O_CLOEXEC)
    path = caller.resolved(caller.text(0), follows=not caller.name.startswith("l"), stops=leaves_alone)
    if (leaves_alone and leaves_alone(path)) or os.path.islink(path):
        return None
    with syscalls.WithoutCapabilities():  # a directory on the way may be closed to the job
        return os.open(path, os.O_PATH | os.O_CLOEXEC)


@functools.cache
def _mounts() -> CurrentMounts:
    return CurrentMounts()


def _is_homes(file: int) -> bool:
    mount = procfs.mount_of(file_calls.status(file, cached=True).device, _mounts().table())
    return mount is not None and mount.source == MOUNT_NAME


def _make_call(caller: Caller, path: str, name: str, is_homes: bool) -> int | None:
    name = ACL_PREFIX + name if is_homes else name
    address, size = caller.arguments[2], min(caller.arguments[_SIZE], _LARGEST)
    if caller.name.endswith("setxattr") and (is_homes or size >= _SMALLEST_WITH_NAMES):
        _set(path, name, caller.memory(address, size), caller.signed(4))
        return 0
    if not is_homes:
        return None
    if caller.name.endswith("removexattr"):
        os.removexattr(path, name)
        return 0
    acl = os.getxattr(path, name)
    if 0 < size < len(acl):
        return -errno.ERANGE
    if size:
        pod_processes.poke(caller.thread, address % (1 << 62), acl)
    return len(acl)


def _set(path: str, name: str, acl: bytes, flags: int) -> None:
    try:
        os.setxattr(path, name, acl, flags)
    except OSError as error:
        if error.errno == errno.EINVAL and len(acl) % _ENTRY.size == _HEADER_BYTES:
            os.setxattr(path, name, without_names(acl), flags)
        raise


def without_names(acl: bytes) -> bytes:
    """Return an ACL without its named users and groups, which gives nobody more than this one does.

    Those count as the file's group or as others afterwards, so these two get no right that one of them has lacked.
    """
    entries = list(_ENTRY.iter_unpack(acl[_HEADER_BYTES:]))
    of_users = of_all = next((rights for tag, rights, _ in entries if tag == _MASK), 0)
    for tag, rights, _ in entries:
        if tag == _NAMED_USER:
            of_users &= rights
        if tag in (_NAMED_USER, _NAMED_GROUP):
            of_all &= rights
    limits = {_GROUP: of_users, _OTHERS: of_all}
    unnamed = (entry for entry in entries if entry[0] not in (_NAMED_USER, _NAMED_GROUP))
    packed = (_ENTRY.pack(tag, rights & limits.get(tag, rights), who) for tag, rights, who in unnamed)
    return acl[:_HEADER_BYTES] + b"".join(packed)
