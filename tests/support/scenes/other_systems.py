"""Imitates one trait of another system, for one process tree or one host of a lab: `python -m ... TRAIT WORD...`."""

import contextlib
import ctypes
import errno
import functools
import os
import struct
import sys
from pathlib import Path

from omcore.host.linux import syscalls
from omcore.host.linux.call_numbers import NATIVE
from omcore.setup.lab.cached_view import KIND, CachedView
from omcore.users.namespace import enter_user_namespace

ALLOW_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))


def without_user_namespaces(*command):
    """The limit belongs to the user namespace that is made here, so the machine keeps its own."""
    enter_user_namespace(61234, 61234)
    Path("/proc/sys/user/max_user_namespaces").write_text("0")
    os.execvp(command[0], command)


def filtered(*command):
    """As in WSL2 with mirrored networking."""
    syscalls.forbid_new_privileges()
    assert not ctypes.CDLL(None).syscall(NATIVE["seccomp"], 1, 0, struct.pack("HP", 1, ctypes.addressof(ALLOW_ALL)))
    os.execvp(command[0], command)


def without_shared_locks(directory):
    """Cover `directory` as NFS with `nolock` would."""
    import mfusepy

    os.umask(0)
    with contextlib.suppress(RuntimeError):  # when it is ended by a signal
        view = CachedView(directory, mfusepy.fuse_get_context)
        mfusepy.FUSE(view, directory, foreground=True, subtype=KIND, use_ino=True)


def kerberos_home(directory, expired):
    """Cover `directory` with a share that refuses every call while the file `expired` exists."""
    import mfusepy

    def with_ticket(operation):
        @functools.wraps(operation)
        def call(*arguments, **named):
            if os.path.exists(expired):
                raise OSError(errno.EKEYEXPIRED, "no ticket")
            return operation(*arguments, **named)

        return call

    asking = "getattr opendir open create read write fsync mkdir rename unlink rmdir statfs".split()
    view = type("Share", (CachedView,), {name: with_ticket(getattr(CachedView, name)) for name in asking})
    os.umask(0)
    with contextlib.suppress(RuntimeError):  # when it is ended by a signal
        mfusepy.FUSE(view(directory, mfusepy.fuse_get_context), directory, foreground=True, subtype=KIND, use_ino=True)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
