"""Carries what CRIU drops of a mapping: its protection key, its seal, its name, and locking on fault.

The same goes for two rules about a process's later mappings: mlockall(), and that none is both writable and executable.

CRIU itself carries the advice of madvise(), guard regions, and plain locks and rights.  It can get the last two wrong
in a private mapping that a child has inherited, so they are saved here too (`disputed`).
"""

from __future__ import annotations

import errno
import os
import sys
from typing import Any

import msgspec

from omcore.capture import mapping_images
from omcore.capture.criu_fields import MappingEntry
from omcore.capture.kinds.memory import keys
from omcore.capture.kinds.memory.calls_inside import AgentSession, Helpers
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent, CallFailed
from omcore.host.linux.procfs import Mapping
from omcore.host.linux.ptrace import SeizeError

_SEALED, _ON_FAULT, _LOCKED = 1, 2, 4
_MLOCK_ONFAULT, _SET_VMA, _MAP_LOCKED = 1, 0x53564D41, 0x2000
_FUTURE, _FUTURE_ON_FAULT, _DONT_NEED = 2, 6, 4  # of mlockall(), and of madvise()
_SET_MDWE, _GET_MDWE = 65, 66  # of prctl(): memory deny write execute
_NAMED, _LONGEST_NAME = "[anon:", 80


class Rights(Row):
    """The protection of a mapping."""

    start: Unsigned
    size: Unsigned
    protection: Unsigned


class Marked(Rights):
    """A mapping with a protection key, a seal or a lock."""

    key: Unsigned
    marks: Unsigned


class Named(Row):
    """An anonymous mapping with a name."""

    start: Unsigned
    size: Unsigned
    name: str


class ProcessRules(Row):
    """What holds for all memory of a process."""

    allocated_keys: Unsigned
    key_rights: Unsigned  # its PKRU
    future_locking: Unsigned  # flags of mlockall()


class Attributes(msgspec.Struct):
    """What CRIU drops of the memory of one process."""

    mappings: list[Marked]
    names: list[Named]
    process: tuple[ProcessRules]
    rights: list[Rights] = []
    mdwe: list[tuple[Unsigned]] = []


ENTRY = RelayEntry("memory", dict[int, Attributes])


def fix_images(images: int, pid: int, mappings: list[Mapping]) -> None:
    """Keep CRIU from changing the write access or the locks of restored mappings; raises OSError or ValueError."""
    by_start = {one.start: one for one in mappings}
    special = {one.start for one in mappings if one.shared or "lf" in one.flags}
    with mapping_images.editing(images, pid, special, writing=True) as entries:
        for entry in entries:
            if entry.start in by_start:
                _correct(entry, by_start[entry.start])


def _correct(entry: MappingEntry, mapping: Mapping) -> None:
    """Give CRIU's entry for a mapping the right mode for opening its file, and no lock that would fill it."""
    if mapping.path.startswith("/") and entry.access is not None:
        entry.access = os.O_RDWR if _opens_for_writing(entry, mapping) else os.O_RDONLY
    if "lf" in mapping.flags:
        entry.flags &= ~_MAP_LOCKED


def _opens_for_writing(entry: MappingEntry, mapping: Mapping) -> bool:
    """Return whether a mapped file is to be opened for writing.

    CRIU reads that from a link in /proc/PID/map_files.  Once somebody has looked at such a link, Linux may keep its
    mode for whatever is mapped at the same addresses later.
    """
    if mapping.shared:
        # Not by the file's mode: a memfd cannot be sealed against writing while a mapping of it could become writable.
        return "mw" in mapping.flags
    # A private mapping needs only reading, so it matters only that the file can be opened.
    return entry.access == os.O_RDWR and (mapping.deleted or os.access(mapping.path, os.W_OK))


def disputed(mapped: dict[int, list[Mapping]]) -> set[int]:
    """Return the starts of private mappings whose protection differs between processes, as after fork and mprotect.

    CRIU lets a child inherit such a mapping, and corrects its rights only if it is not writable.  A lock is not
    inherited, so locked ones count too.
    """
    first: dict[tuple[int, int], int] = {}
    private = (one for mappings in mapped.values() for one in mappings if not one.shared) if len(mapped) > 1 else ()
    return {
        one.start
        for one in private
        if first.setdefault((one.start, one.end), one.protection) != one.protection or "lo" in one.flags
    }


def save(images: int, pid: int, mappings: list[Mapping], in_dispute: set[int]) -> Attributes | None:
    """Return the protection keys, seals, names, locks and MDWE flags of a stopped process's memory; usually None.

    `in_dispute`: the start addresses of inherited mappings whose protection or lock CRIU may restore wrongly.
    """
    with Helpers() as helpers:
        allocated = keys.allocated(images, pid, mappings, helpers)
        future = _future_locking(pid, mappings, helpers) if any("lo" in one.flags for one in mappings) else 0
        denied = _denies_write_execute(pid, helpers)
    rows, names = [], []
    for one in mappings:
        marks = _SEALED * ("sl" in one.flags and not one.path.startswith("[v")) | _ON_FAULT * ("lf" in one.flags)
        marks |= _LOCKED * (one.start in in_dispute and "lo" in one.flags and "lf" not in one.flags)
        key = 0 if keys.implicit(one, allocated) else one.key
        if marks or key:
            rows.append(Marked(one.start, one.size, one.protection, key, marks))
        if one.path.startswith(_NAMED):
            names.append(Named(one.start, one.size, one.path[len(_NAMED) : -1]))
    writable = (one for one in mappings if one.start in in_dispute and "w" in one.permissions and not one.shared)
    rights = [Rights(one.start, one.size, one.protection) for one in writable]
    if not (allocated or rows or names or future or rights or denied):
        return None
    process = ProcessRules(allocated, keys.rights(images, pid), future)
    return Attributes(mappings=rows, names=names, process=(process,), rights=rights, mdwe=[(denied,)])


def _denies_write_execute(pid: int, helpers: Helpers) -> int:
    """Return the flags of PR_SET_MDWE, which the kernel tells only to the process itself."""
    try:
        return agent.call("prctl", _GET_MDWE, 0, 0, 0, 0) if (agent := helpers.agent(pid)) else 0
    except SeizeError, OSError:  # also before Linux 6.3
        return 0


def _future_locking(pid: int, mappings: list[Mapping], helpers: Helpers) -> int:
    """Return the mlockall() flags for future mappings.  The kernel hides them, so a test mapping is created."""
    try:
        if agent := helpers.agent(pid):
            page = agent.map(0, 1, 1, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
            if not _fails(errno.EINVAL, agent, "madvise", page, 1, _DONT_NEED):
                return 0
            vector = agent.argument(b"\0")
            agent.call("mincore", page, 1, vector)
            return _FUTURE if agent.read(vector, 1)[0] & 1 else _FUTURE_ON_FAULT
    except SeizeError, OSError:
        pass
    own = [one.flags for one in mappings if not one.path.startswith("[v")]
    if not all("lo" in flags for flags in own):
        return 0
    return _FUTURE_ON_FAULT if "lf" in own[-1] else _FUTURE


def has_keys(saved: dict[str, Any]) -> bool:
    """Return whether a process has protection keys, given the entries of relay.img; raises ValueError."""
    return any(rules.allocated_keys for own in ENTRY.read(saved).values() for rules in own.process)


def give(pid: int, saved: Attributes) -> None:
    """Restore a process's memory attributes; raises OSError."""
    (rules,) = saved.process
    keyed = [(one.start, one.size, one.protection, one.key) for one in saved.mappings if one.key]
    try:
        with AgentSession(pid) as agent:
            for rights in saved.rights:
                agent.call("mprotect", rights.start, rights.size, rights.protection)
            keys.give(agent, rules.allocated_keys, rules.key_rights, keyed)
            for named in saved.names:  # EINVAL: on a kernel without names
                text = agent.argument(os.fsencode(named.name)[:_LONGEST_NAME] + b"\0")
                _fails(errno.EINVAL, agent, "prctl", _SET_VMA, 0, named.start, named.size, text)
            for one in saved.mappings:
                if one.marks & _ON_FAULT:
                    agent.call("mlock2", one.start, one.size, _MLOCK_ONFAULT)
                if one.marks & _LOCKED:  # ENOMEM: PROT_NONE gets the lock all the same
                    _fails(errno.ENOMEM, agent, "mlock2", one.start, one.size, 0)
                if one.marks & _SEALED:
                    _fails(errno.ENOSYS, agent, "mseal", one.start, one.size, 0)
            if rules.future_locking:
                agent.call("mlockall", rules.future_locking & _FUTURE_ON_FAULT)
            for (denied,) in saved.mdwe:
                if denied:  # last, because it forbids some of the calls above
                    _fails(errno.EINVAL, agent, "prctl", _SET_MDWE, denied, 0, 0, 0)
    except SeizeError as error:
        # The original may be gone already.  Where it is not, the comparison with it rolls the move back.
        print(f"keys, seals or locks of memory are missing: {error}", file=sys.stderr, flush=True)


def _fails(expected: int, agent: Agent, name: str, *arguments: int) -> bool:
    """Make a call, and return whether it fails with this error; raises SeizeError for any other."""
    try:
        agent.call(name, *arguments)
    except CallFailed as error:
        if error.errno != expected:
            raise
        return True
    return False
