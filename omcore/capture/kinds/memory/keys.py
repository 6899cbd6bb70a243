"""Memory protection keys on x86-64.  CRIU restores each thread's rights (PKRU), but allocates no key.

Sets of keys are bit masks.  The kernel does not show which keys a process has allocated, so the process is asked.
"""

from __future__ import annotations

import errno
import os

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

_KEYS = range(1, 16)
_NO_ACCESS = 1  # the rights of a key that was never used
_NOWHERE = 1 << 62  # no address of any mapping


def allocated(images: int, pid: int, mappings: list[procfs.Mapping], helpers: Helpers) -> int:
    """Return a stopped process's allocated protection keys; if it cannot be queried, those that appear to be in use."""
    if not (own := rights(images, pid)) and not any(one.key for one in mappings):
        return 0
    signs = _changed(own)
    for one in mappings:
        signs |= 1 << one.key if one.key and not implicit(one, 0) else 0
    try:
        if agent := helpers.agent(pid):
            if not signs and not _has(agent, 1):  # the lowest free key is given out first
                return 0
            return sum(1 << key for key in _KEYS if _has(agent, key))
    except SeizeError, OSError:
        pass
    for thread in procfs.threads(pid):
        signs |= _changed(rights(images, thread))
    return signs


def implicit(mapping: procfs.Mapping, allocated: int) -> bool:
    """Return whether a mapping has the key that the kernel itself gives to memory that may only be executed."""
    return mapping.permissions.startswith("--x") and not allocated >> mapping.key & 1


def rights(images: int, thread: int) -> int:
    """Return the PKRU register in a thread's image; 0 on a processor without keys."""
    if os.uname().machine != "x86_64":
        return 0
    words = image_entries.read_one(images, Core, thread).x86.floating.extended.pkru
    return words[0] if words else 0


def give(agent: Agent, allocated: int, pkru: int, mappings: list[tuple[int, int, int, int]]) -> None:
    """Allocate protection keys and assign them to `mappings` (start, size, protection, key); raises SeizeError."""
    needed = {key for key in _KEYS if allocated >> key & 1} | {key for _, _, _, key in mappings}
    taken: list[int] = []
    while max(taken, default=0) < max(needed, default=0):
        key = agent.call("pkey_alloc", 0, _NO_ACCESS)
        agent.call("pkey_free", key)
        taken.append(agent.call("pkey_alloc", 0, pkru >> 2 * key & 3))  # which sets the thread's rights, too
    if missing := needed.difference(taken):
        raise SeizeError(f"protection key {min(missing)} is taken")
    for mapping in mappings:
        agent.call("pkey_mprotect", *mapping)
    for key in taken:
        if not allocated >> key & 1:
            agent.call("pkey_free", key)


def _changed(pkru: int) -> int:
    return sum(1 << key for key in _KEYS if pkru and pkru >> 2 * key & 3 != _NO_ACCESS)


def _has(agent: Agent, key: int) -> bool:
    """Return whether a protection key is allocated, by a harmless pkey_mprotect() on an unmapped address."""
    try:
        agent.call("pkey_mprotect", _NOWHERE, 4096, 0, key)
    except CallFailed as error:
        return error.errno == errno.ENOMEM
    return True
