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

from omcore.capture import criu_images, mapping_images
from omcore.capture.criu_fields import MappingEntry
from omcore.capture.kinds.memory import keys
from omcore.capture.kinds.memory.calls_inside import Helpers, Inside
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent, CallFailed
from omcore.host.linux.procfs import Mapping
from omcore.host.linux.ptrace import SeizeError

_SEALED, _ON_FAULT, _LOCKED = 1, 2, 4
_MLOCK_ONFAULT, _SET_VMA, _MAP_LOCKED = 1, 0x53564D41, 0x2000
_FUTURE, _FUTURE_ON_FAULT, _DONT_NEED = 2, 6, 4  # of mlockall(), and of madvise()
_SET_MDWE, _GET_MDWE = 65, 66  # of prctl(): memory deny write execute
_NAMED, _LONGEST_NAME = "[anon:", 80


def fix_images(images: int, pid: int, mappings: list[Mapping]) -> None:
    """Keep CRIU from changing the write access or the locks of restored mappings; raises OSError or ValueError."""
    by_start = {one.start: one for one in mappings}
    with mapping_images.editing(images, pid, by_start) as entries:
        for entry in entries:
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


def save(images: int, pid: int, mappings: list[Mapping], frozen: bool, in_dispute: set[int]) -> dict[str, Any]:
    """Return the protection keys, seals, names, locks and MDWE flags of a stopped process's memory; usually {}.

    `in_dispute`: the start addresses of inherited mappings whose protection or lock CRIU may restore wrongly.
    """
    with Helpers(frozen) as helpers:
        allocated = keys.allocated(images, pid, mappings, helpers)
        future = _future_locking(pid, mappings, helpers) if any("lo" in one.flags for one in mappings) else 0
        denied = _denies_write_execute(pid, helpers)
    rows, names = [], []
    for one in mappings:
        marks = _SEALED * ("sl" in one.flags and not one.path.startswith("[v")) | _ON_FAULT * ("lf" in one.flags)
        marks |= _LOCKED * (one.start in in_dispute and "lo" in one.flags and "lf" not in one.flags)
        key = 0 if keys.implicit(one, allocated) else one.key
        if marks or key:
            rows.append([one.start, one.size, one.protection, key, marks])
        if one.path.startswith(_NAMED):
            names.append([one.start, one.size, one.path[len(_NAMED) : -1]])
    writable = (one for one in mappings if one.start in in_dispute and "w" in one.permissions and not one.shared)
    rights = [[one.start, one.size, one.protection] for one in writable]
    if not (allocated or rows or names or future or rights or denied):
        return {}
    process = [[allocated, keys.rights(images, pid), future]]
    return {"mappings": rows, "names": names, "process": process, "rights": rights, "mdwe": [[denied]]}


def _denies_write_execute(pid: int, helpers: Helpers) -> int:
    """Return the flags of PR_SET_MDWE, which the kernel tells only to the process itself."""
    try:
        return agent.call("prctl", _GET_MDWE, 0, 0, 0, 0) if (agent := helpers.agent(pid)) else 0
    except (SeizeError, OSError):  # also before Linux 6.3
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
    except (SeizeError, OSError):
        pass
    own = [one.flags for one in mappings if not one.path.startswith("[v")]
    if not all("lo" in flags for flags in own):
        return 0
    return _FUTURE_ON_FAULT if "lf" in own[-1] else _FUTURE


def has_keys(saved: dict[str, Any]) -> bool:
    """Return whether a process's saved memory attributes include protection keys."""
    return any(allocated for allocated, _, _ in criu_images.rows(saved.get("process", []), 3))


def give(pid: int, saved: dict[str, Any]) -> None:
    """Restore a process's memory attributes; raises OSError, or ValueError, KeyError or TypeError for a bad image."""
    rows, ((allocated, rights, future),) = criu_images.rows(saved["mappings"], 5), criu_images.rows(saved["process"], 3)
    try:
        with Inside(pid) as agent:
            for row in criu_images.rows(saved.get("rights", []), 3):
                agent.call("mprotect", *row)
            keys.give(agent, allocated, rights, [row[:4] for row in rows if row[3]])
            for start, size, name in saved["names"]:
                ((start, size),) = criu_images.rows([[start, size]], 2)
                text = agent.argument(os.fsencode(name)[:_LONGEST_NAME] + b"\0")
                _fails(errno.EINVAL, agent, "prctl", _SET_VMA, 0, start, size, text)  # on a kernel without names
            for start, size, _, _, marks in rows:
                if marks & _ON_FAULT:
                    agent.call("mlock2", start, size, _MLOCK_ONFAULT)
                if marks & _LOCKED:
                    _fails(errno.ENOMEM, agent, "mlock2", start, size, 0)  # PROT_NONE gets the lock all the same
                if marks & _SEALED:
                    _fails(errno.ENOSYS, agent, "mseal", start, size, 0)
            if future:
                agent.call("mlockall", future & _FUTURE_ON_FAULT)
            for (denied,) in criu_images.rows(saved.get("mdwe", []), 1):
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
