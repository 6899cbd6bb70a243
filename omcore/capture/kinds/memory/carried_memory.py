"""The memory of one process tree on its way through a dump or a restore.  `CarriedState` calls these steps."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import (
    attributes,
    deleted_names,
    first_code,
    nameless,
    record_locks,
    stand_ins,
    system_v,
    unreadable,
    vdso,
    wide,
)
from omcore.capture.kinds.memory.criu_calls import filtered
from omcore.capture.kinds.memory.exits import Exits
from omcore.capture.kinds.memory.lookups import Lookups
from omcore.host.linux import procfs
from omcore.host.linux.call_trap import TrappedCall
from omcore.host.linux.ptrace import SeizeError


class CarriedMemory:
    """Saves and restores the memory state that CRIU misses.  `rootless`: CRIU runs in a user namespace."""

    def __init__(self, rootless: bool) -> None:
        self.exits = Exits()
        self.reading_clocks: list[int] = []  # processes that were dumped inside the vDSO
        self._rootless = rootless
        self._lookups: Lookups | None = None

    def lookups(
        self, root: int, found: list[pod_processes.Task], thorough: bool, trapped: bool = False
    ) -> Callable[[TrappedCall], None] | None:
        """Return the handler for CRIU's trapped calls during the dump; None for most jobs, which need no trap.

        `thorough`: do not rely on a look at the running tree, which may change before CRIU stops it.
        `trapped`: it has omview's own seccomp filter.
        """
        pids = [task.pid for task in found]
        trapped = trapped or any(map(os.path.exists, (pod_processes.SEEKS_NOTE, pod_processes.FILTERS_NOTE)))
        needed = trapped or (self._rootless and (thorough or nameless.any_in(pids)))
        if needed or (self._trap_helps(pids, thorough) and not filtered(found)):
            self._lookups = Lookups(root, self._rootless, thorough, trapped)
        return self._lookups.serve if self._lookups else None

    def _trap_helps(self, pids: list[int], thorough: bool) -> bool:
        if unreadable.any_in(pids, thorough) or first_code.any_in(pids):
            return True
        # CRIU would link such a file as link_remap.N, and fail if another dump in that directory has the same N.
        return not self._rootless and nameless.any_linked_in(pids)

    def correct_names(self, images: int, pids: list[int]) -> None:
        """Correct the names of deleted files.  Call before /tmp is copied, as this removes CRIU's links there."""
        deleted_names.correct(images, pids, self._lookups.links if self._lookups else {}, self._rootless)

    def save(self, images: int, saved: dict[str, Any], mappings: dict[int, list[procfs.Mapping]]) -> None:
        """Complete the images of the stopped tree, and add its entries to `saved`; raises OSError, ValueError."""
        lookups = self._lookups
        if late := first_code.save(images, lookups.hidden_code if lookups else {}, mappings):
            raise stand_ins.Unanswered(f"CRIU could not be kept from writing into its mapping of {late}")
        record_locks.add_missing(images, list(mappings))
        if self._rootless:
            stand_ins.fill(images, mappings, lookups)
        runs = unreadable.save(images, lookups.disguised if lookups else {}, mappings)
        own, in_dispute = {}, attributes.disputed(mappings)
        for pid, its in mappings.items():
            attributes.fix_images(images, pid, its)
            if found := attributes.save(images, pid, its, in_dispute):
                own[pid] = found
        self.exits.find(mappings, images)
        attributes.ENTRY.write(saved, own)
        system_v.ENTRY.write(saved, system_v.save(mappings if self._rootless else {}))
        rows = vdso.look(mappings)
        self.reading_clocks = [row.pid for row in rows if row.is_inside]
        vdso.ENTRY.write(saved, rows)
        unreadable.ENTRY.write(saved, runs)
        wide.ENTRY.write(saved, wide.widest(mappings))
        self.exits.save(saved)

    def before_restore(self, images: int, saved: dict[str, Any]) -> None:
        """Adapt the images to this node; raises OSError or ValueError."""
        wide.fix_images(images, wide.ENTRY.read(saved))
        self.exits.disarm_images(images, saved)

    def give(self, images: int, saved: dict[str, Any], pids: list[int]) -> None:
        """Restore the memory state that CRIU missed; raises OSError, ValueError or KeyError."""
        try:
            record_locks.take_again(images, pids)
            system_v.restore(images, system_v.ENTRY.read(saved), pids)
        except SeizeError as error:
            raise ValueError(f"its locks or System V segments cannot be restored: {error}") from error
        unreadable.restore(images, unreadable.ENTRY.read(saved), pids)
        for pid, own in attributes.ENTRY.read(saved).items():
            if pid not in pids:
                raise ValueError("it names a process that is not the job's")
            attributes.give(pid, own)
        if saved["robust_lists"] is None:
            self.exits.disarm_unlisted(pids)
