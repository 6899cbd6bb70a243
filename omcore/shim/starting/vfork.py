"""Takes the steps of a start in a child that shares the shim's memory.  A fork would cost as much as a short task.

No Python may run in such a child.  So each call of the C library gets a context of makecontext(3), which names the
next as its successor.  Their results are lost, and a failure shows only in errno.  To end the child then, errno becomes
the length of an array in which lfind(3) searches, with _exit(2) as its comparison.

This handles only success.  After a failure nothing of the job has run, and `exec.py` takes the same steps in a fork.
So errors are worded in one place, and a node on which this cannot work only loses speed.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterable, Sequence

from omcore.common.libc import libc
from omcore.host.linux import syscalls
from omcore.host.linux.syscalls import OPENED, SIGCHLD, LibraryCall
from omcore.shim.starting.steps import OPTIONAL, StartStep

IS_POSSIBLE = os.uname().machine == "x86_64" and hasattr(libc, "gnu_get_libc_version")
"""The layout of a context below is that of glibc on x86-64."""
_CONTEXT_BYTES, _STACK_BYTES = 1024, 512
_LINK_AT, _LINK_AND_STACK = 8, struct.Struct("4Q")  # uc_link, ss_sp, ss_flags, ss_size
_MASK_AT = 296  # uc_sigmask
_MOST_CALLS = 256
_CLONE_VM, _CLONE_VFORK = 0x100, 0x4000
_LOWEST_FREE = 3  # what open() returns, since the steps close all descriptors above 2 first
_FAILED = 127


class Vfork:
    """A chain of contexts, of which each start rewrites those that differ.  The shim must have blocked all signals."""

    def __init__(self) -> None:
        self._contexts = ctypes.create_string_buffer(_MOST_CALLS * _CONTEXT_BYTES)
        self._stacks = ctypes.create_string_buffer((_MOST_CALLS + 1) * _STACK_BYTES)
        self._unused_stacks = b""  # a context can run only once, because it overwrites its own return address
        self._links: list[LibraryCall] = []  # this also keeps the memory of their arguments
        self._errno, self._is_executing = ctypes.c_size_t(), ctypes.c_bool()
        errno, copy = libc["__errno_location"], ctypes.addressof(self._errno)
        errno.restype = ctypes.c_void_p
        self._forget_failure: list[LibraryCall] = [("memset", errno(), 0, 4)]
        self._exit_after_failure: list[LibraryCall] = [
            ("memcpy", copy, errno(), 4),
            ("lfind", _FAILED, 0, copy, 0, libc["_exit"]),
        ]

    def start(
        self,
        steps: Sequence[StartStep],
        path: bytes,
        words: list[bytes],
        variables: list[bytes],
        blocked: Iterable[int],
    ) -> int:
        """Take these steps and execute `path`.  Return the PID, or 0 if nothing of the job has run."""
        if not all(step.calls for step in steps) or b"\0" in b"".join(words + variables):
            return 0
        links, is_executing = [*self._forget_failure], ctypes.addressof(self._is_executing)
        for step in steps:
            links += step.calls
            links += self._forget_failure if step.name == OPTIONAL else self._exit_after_failure
        links.append(("memset", is_executing, 1, 1))
        execution = len(links)
        links += ("execve", path, _array(words), _array(variables)), ("memset", is_executing, 0, 1), ("_exit", _FAILED)
        if len(links) > _MOST_CALLS:
            return 0
        self._write(links)
        # Entering a context sets its signal mask, so that cannot be a step.
        struct.pack_into("8s", self._contexts, execution * _CONTEXT_BYTES + _MASK_AT, syscalls.signal_mask(blocked))
        self._is_executing.value = False
        top, first = ctypes.byref(self._stacks, len(self._stacks)), self._contexts
        pid = int(libc.clone(libc.setcontext, top, _CLONE_VM | _CLONE_VFORK | SIGCHLD, first))
        if pid < 0 or self._is_executing:
            return max(0, pid)
        if os.WIFSIGNALED(os.waitpid(pid, 0)[1]):
            syscalls.set_undumpable()  # it may have died in the step that makes our memory dumpable
        return 0

    def _write(self, links: list[LibraryCall]) -> None:
        ctypes.memmove(self._stacks, self._unused_stacks, len(self._unused_stacks))
        before, self._links = self._links, []  # should this fail halfway, the next start writes all
        for index, link in enumerate(links):
            if index < len(before) and link == before[index]:
                links[index] = before[index]  # the context points into that one's arguments
            else:
                self._write_context(index, link)
        self._links, self._unused_stacks = links, ctypes.string_at(self._stacks, len(links) * _STACK_BYTES)

    def _write_context(self, index: int, link: LibraryCall) -> None:
        at, stack = index * _CONTEXT_BYTES, ctypes.addressof(self._stacks) + index * _STACK_BYTES
        context, successor = ctypes.byref(self._contexts, at), ctypes.addressof(self._contexts) + at + _CONTEXT_BYTES
        libc.getcontext(context)
        _LINK_AND_STACK.pack_into(self._contexts, at + _LINK_AT, successor, stack, 0, _STACK_BYTES)
        name, *given = (_LOWEST_FREE if one is OPENED else one for one in link)
        arguments = [ctypes.c_long(one) if isinstance(one, int) else one for one in given]
        libc.makecontext(context, getattr(libc, str(name)), len(arguments), *arguments)


def _array(strings: list[bytes]) -> ctypes.Array[ctypes.c_char_p]:
    array = (ctypes.c_char_p * (len(strings) + 1))()
    array[:-1] = [*strings]
    return array
