"""The system calls of x86-64 that change files, and what each of them is about to do.

Reading and writing through a descriptor are not among them: the call that opens it says what may follow.
"""

from __future__ import annotations

import os
import stat
import struct

from omcore.host.linux import procfs
from omcore.host.linux.seccomp import ALL_BITS, ALWAYS, Condition, Test, bits, within
from omcore.shim.trapped import table
from omcore.shim.trapped.caller import TrappedThread

WRITES, APPENDS, MAKES, LINKS, REMOVES = "writes", "appends", "makes", "links", "removes"
RENAMES, SWAPS, SETS_MODE = "renames", "swaps", "sets the mode"
_OPENS, _RESHAPES, _BINDS, _SETS_ATTRIBUTE = "opens", "reshapes", "binds", "sets an attribute"
ESCAPES = "escapes"
"""The job can change files without a trapped call from then on."""

_HERE, _AF_UNIX, _F_SETFL = -100, 1, 4
_NO_REPLACE, _EXCHANGE = 1, 2
_CHANGING_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_KEEP_SIZE, _NO_APPEND, _IN_ROOT = 1, 0x20, 0x10
_MAP_SHARED, _MAP_ANONYMOUS = 1, 0x20
_PROT_EXEC = 4  # CRIU maps its code shared
_ACL = "system.posix_acl_access"
_OPEN_FLAGS, _WRITE_FLAGS, _RESOLVE_FLAGS, _AT_FLAGS = 0o37777703, 0x1FF, 0x3F & ~_IN_ROOT, 0x1700
_KNOWN_FLAGS = {
    "open": (1, _OPEN_FLAGS),
    "openat": (2, _OPEN_FLAGS),
    "linkat": (4, _AT_FLAGS),
    "unlinkat": (2, _AT_FLAGS),
    "renameat2": (4, _NO_REPLACE | _EXCHANGE),
    "fchmodat2": (3, _AT_FLAGS),
    "setxattrat": (2, _AT_FLAGS),
    "pwritev2": (5, _WRITE_FLAGS),
}
"""The argument of a call that holds flags, and those whose effect `decode` knows."""

Name = tuple[int | None, int | None]
"""The arguments that hold a descriptor, and a path that starts from it."""


class NotUnderstood(Exception):
    """A call has a flag with which it may change other files, or change them in another way, than we would record."""


def _any_of(argument: int, mask: int) -> Condition:
    return [[Test(argument, mask, 1, ALL_BITS)]]


_ROWS: dict[str, tuple[str, Condition, list[Name]]] = {
    "open": (_OPENS, _any_of(1, _CHANGING_FLAGS), [(None, 0)]),
    "openat": (_OPENS, _any_of(2, _CHANGING_FLAGS), [(0, 1)]),
    "openat2": (_OPENS, ALWAYS, [(0, 1)]),
    "creat": (_OPENS, ALWAYS, [(None, 0)]),
    "truncate": (WRITES, ALWAYS, [(None, 0)]),
    "mkdir": (MAKES, ALWAYS, [(None, 0)]),
    "mkdirat": (MAKES, ALWAYS, [(0, 1)]),
    "mknod": (MAKES, ALWAYS, [(None, 0)]),
    "mknodat": (MAKES, ALWAYS, [(0, 1)]),
    "symlink": (MAKES, ALWAYS, [(None, 1)]),
    "symlinkat": (MAKES, ALWAYS, [(1, 2)]),
    "bind": (_BINDS, ALWAYS, []),
    "link": (LINKS, ALWAYS, [(None, 1), (None, 0)]),
    "linkat": (LINKS, ALWAYS, [(2, 3), (0, 1)]),
    "unlink": (REMOVES, ALWAYS, [(None, 0)]),
    "unlinkat": (REMOVES, ALWAYS, [(0, 1)]),
    "rmdir": (REMOVES, ALWAYS, [(None, 0)]),
    "rename": (RENAMES, ALWAYS, [(None, 0), (None, 1)]),
    "renameat": (RENAMES, ALWAYS, [(0, 1), (2, 3)]),
    "renameat2": (RENAMES, ALWAYS, [(0, 1), (2, 3)]),
    "chmod": (SETS_MODE, ALWAYS, [(None, 0)]),
    "fchmod": (SETS_MODE, ALWAYS, [(0, None)]),
    "fchmodat": (SETS_MODE, ALWAYS, [(0, 1)]),
    "fchmodat2": (SETS_MODE, ALWAYS, [(0, 1)]),
    "setxattr": (_SETS_ATTRIBUTE, ALWAYS, [(None, 0)]),
    "lsetxattr": (_SETS_ATTRIBUTE, ALWAYS, [(None, 0)]),
    "fsetxattr": (_SETS_ATTRIBUTE, ALWAYS, [(0, None)]),
    "setxattrat": (_SETS_ATTRIBUTE, ALWAYS, [(0, 1)]),
    # With these, a descriptor that was opened for appending changes the old content too.
    "ftruncate": (_RESHAPES, ALWAYS, [(0, None)]),
    "fallocate": (_RESHAPES, _any_of(1, ALL_BITS & ~_KEEP_SIZE), [(0, None)]),
    "fcntl": (_RESHAPES, [[within(1, _F_SETFL, _F_SETFL), bits(2, 0, os.O_APPEND)]], [(0, None)]),
    "pwritev2": (_RESHAPES, _any_of(5, ALL_BITS & ~_WRITE_FLAGS | _NO_APPEND), [(0, None)]),
    # Also one that is read-only, which mprotect() can make writable.
    "mmap": (_RESHAPES, [[bits(3, _MAP_SHARED, _MAP_ANONYMOUS), bits(2, 0, _PROT_EXEC)]], [(4, None)]),
    "io_uring_setup": (ESCAPES, ALWAYS, []),
    "open_by_handle_at": (ESCAPES, _any_of(2, _CHANGING_FLAGS), []),
}
TRAPPED = {name: row[:2] for name, row in _ROWS.items()} | {
    name: row for name, row in table.TRAPPED.items() if row[0] == table.DEBUGS
}
OF_I386 = {5: _any_of(1, _CHANGING_FLAGS), 295: _any_of(2, _CHANGING_FLAGS)} | dict.fromkeys(
    (
        8,
        9,
        10,
        14,
        15,
        38,
        39,
        40,
        83,
        92,
        93,
        94,
        193,
        194,
        296,
        297,
        301,
        302,
        303,
        304,
        306,
        324,
        342,
        353,
        425,
        437,
    ),
    ALWAYS,
)
"""The same calls by the numbers of 32-bit programs, which any program can use with `int 0x80`.  They escape."""


class FileCall:
    """What a call does to the file at `path`, which has no symbolic links.  `other`: its new name or its first one."""

    def __init__(self, action: str, path: str, other: str = "") -> None:
        self.action, self.path, self.other = action, path, other
        self.creates = action in (MAKES, LINKS)
        self.replaces = True  # of a rename
        self.by_descriptor = False
        self.empties = False  # nothing of the old content is left
        self.inode: tuple[int, int] | None = None  # once its content is recorded


def decode(caller: TrappedThread) -> FileCall | None:
    """Return what a call of `TRAPPED` would do to a file, if anything; raises OSError or `NotUnderstood`."""
    action, _, names = _ROWS[caller.name]
    argument, known = _KNOWN_FLAGS.get(caller.name, (0, ALL_BITS))
    if caller.arguments[argument] & ALL_BITS & ~known:
        raise NotUnderstood
    if action == _OPENS:
        return _open(caller, names[0])
    if action == _RESHAPES:
        return _reshape(caller, names[0][0] or 0)
    if action == _SETS_ATTRIBUTE:  # an access list sets the mode too
        is_list = caller.text(3 if caller.name == "setxattrat" else 1) == _ACL
        return FileCall(SETS_MODE, _path(caller, names[0], follows=caller.name != "lsetxattr")) if is_list else None
    if action == _BINDS:
        return _bind(caller)
    call = FileCall(action, *(_path(caller, name, follows=action in (WRITES, SETS_MODE)) for name in names))
    call.empties = caller.name == "truncate" and not caller.arguments[1]
    if caller.name == "renameat2":
        call.action = SWAPS if caller.arguments[4] & _EXCHANGE else RENAMES
        call.replaces = not caller.arguments[4] & _NO_REPLACE
    return call


def _path(caller: TrappedThread, name: Name, follows: bool) -> str:
    descriptor, text = name
    start = "" if descriptor is None or caller.signed(descriptor) == _HERE else caller.file(descriptor)
    return start if text is None else caller.resolved(caller.text(text), start, follows)


def _open(caller: TrappedThread, name: Name) -> FileCall | None:
    flags, resolve = caller.arguments[1 if caller.name == "open" else 2], 0
    if caller.name == "creat":
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    elif caller.name == "openat2":
        flags, _, resolve = struct.unpack("3Q", caller.memory(flags, 24).ljust(24, b"\0"))
    if not flags & _CHANGING_FLAGS or flags & (os.O_PATH | os.O_DIRECTORY):  # O_TMPFILE has the latter
        return None
    if resolve & ~_RESOLVE_FLAGS or (caller.name == "openat2" and flags & ~_OPEN_FLAGS):
        raise NotUnderstood
    is_exclusive = flags & os.O_CREAT and flags & os.O_EXCL
    if is_exclusive or not flags & (os.O_ACCMODE | os.O_TRUNC):
        action = MAKES
    else:
        action = APPENDS if flags & (os.O_APPEND | os.O_TRUNC) == os.O_APPEND else WRITES
    call = FileCall(action, _path(caller, name, follows=not (is_exclusive or flags & os.O_NOFOLLOW)))
    call.creates, call.empties = bool(flags & os.O_CREAT), bool(flags & os.O_TRUNC)
    return call


def _reshape(caller: TrappedThread, argument: int) -> FileCall | None:
    path, fd = caller.file(argument), caller.signed(argument)
    if not path.startswith("/") or (caller.name == "pwritev2" and not caller.arguments[5] & _NO_APPEND):
        return None
    flags, empties = int(procfs.fdinfo(caller.thread, fd)["flags"], 8), caller.name == "ftruncate"
    empties = empties and not caller.arguments[1]
    if not (flags & os.O_APPEND or empties) or (caller.name == "mmap" and flags & os.O_ACCMODE != os.O_RDWR):
        return None
    info = os.stat(f"/proc/{caller.thread}/fd/{fd}")
    grows = caller.name == "ftruncate" and caller.signed(1, 64) >= info.st_size
    if grows or not (stat.S_ISREG(info.st_mode) and info.st_nlink):
        return None
    call = FileCall(WRITES, path)
    call.by_descriptor, call.empties = True, empties
    return call


def _bind(caller: TrappedThread) -> FileCall | None:
    address = caller.memory(caller.arguments[1], min(caller.arguments[2] & ALL_BITS, 110))
    name = os.fsdecode(address[2:].partition(b"\0")[0])
    if int.from_bytes(address[:2], "little") != _AF_UNIX or not name:
        return None
    return FileCall(MAKES, caller.resolved(name, follows=False))
