"""Tells which mounts of two machines are the same file system.  Equal names or numbers alone prove nothing.

The mount points of both machines cut the tree into regions, in each of which one mount of home meets one of the node.
A region is named after its top, and one directory that is the same on both sides proves all of it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping

import msgspec

from omcore.files.disk_kinds import guarantees_of
from omcore.protocol.messages.disks import Disk, Disks, Mark
from omcore.types.places import is_within

_AUTOMATIC = "autofs"
_LATE = Mark()


class Proof(msgspec.Struct, frozen=True):
    """What is known about a home and a node, while both keep their mount tables."""

    home: Disks
    node: Disks
    regions: dict[str, bool]  # whether each is proven
    open: frozenset[str] = frozenset()  # the regions that a witness could still prove or refute
    late: bool = False  # a file system has not answered
    one_kernel: frozenset[str] = frozenset()  # the proven regions of which both have the same cache

    def region_of(self, path: str) -> str:
        """Return the top of the region that holds a path without symbolic links."""
        return max((top for top in self.regions if is_within(path, top)), key=len, default="/")

    def is_shared(self, path: str) -> bool:
        """Return whether a path without symbolic links is the same file on both machines."""
        return self.regions.get(self.region_of(path), False)


def tops_of(home: Disks, node: Disks) -> tuple[str, ...]:
    """Return the paths whose marks `begin` needs."""
    return tuple(sorted({"/", *(one.point for one in (*home.mounts, *node.mounts))}))


def begin(home: Disks, node: Disks, at_home: Mapping[str, Mark], on_node: Mapping[str, Mark]) -> Proof:
    """Decide what the marks of the regions' tops can decide."""
    regions, undecided, one_kernel = {}, set(), set()
    for top in tops_of(home, node):
        ours, theirs = at_home.get(top), on_node.get(top)
        if ours is None or not ours.directory:
            continue
        here, there = _disk_at(home, top), _disk_at(node, top)
        one_export = bool(here.export) and (here.point, here.export) == (there.point, there.export)
        if theirs is None or (there.read_only and not here.read_only):
            regions[top] = False
        elif _LATE in (ours, theirs):  # serving a dead mount would hold up jobs that never use it
            regions[top] = one_export
        elif home.boot == node.boot and (ours.device, ours.inode) == (theirs.device, theirs.inode):
            regions[top] = True
            one_kernel.add(top)
        elif ours.inode != theirs.inode or all(guarantees_of(one.kind).one_machine for one in (here, there)):
            regions[top] = False
        else:
            regions[top] = one_export and ours.changed_ns == theirs.changed_ns
            undecided.add(top)
    late = _LATE in (*at_home.values(), *on_node.values())
    return Proof(home, node, regions, open=frozenset(undecided), late=late, one_kernel=frozenset(one_kernel))


def witness_places(proof: Proof, directories: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return, for each open region, where a witness may be left: at its top, or on the way to these directories."""
    paths = [*proof.open]
    for directory in directories:
        parts = directory.split("/")
        paths += ("/".join(parts[:count]) for count in range(2, len(parts) + 1))
    return {top: tuple(dict.fromkeys(path for path in paths if proof.region_of(path) == top)) for top in proof.open}


def witnessed(
    proof: Proof, witnesses: Mapping[str, str], at_home: Mapping[str, Mark], on_node: Mapping[str, Mark]
) -> Proof:
    """Decide the regions in which home has created and locked these files."""
    regions, late = dict(proof.regions), proof.late
    for top, path in witnesses.items():
        ours, theirs = at_home.get(path, _LATE), on_node.get(path)
        regions[top] = theirs is not None and theirs.locked and ours != _LATE and ours.inode == theirs.inode
        late |= _LATE in (ours, theirs)
    return msgspec.structs.replace(proof, regions=regions, open=proof.open - witnesses.keys(), late=late)


def with_automounts(proof: Proof, directory: str) -> Proof:
    """Count a tree that both machines mount on demand as proven, if this directory in it is."""
    tree = os.path.dirname(proof.region_of(directory))
    disks = _disk_at(proof.home, tree), _disk_at(proof.node, tree)
    if not proof.is_shared(directory) or any((one.point, one.kind) != (disks[0].point, _AUTOMATIC) for one in disks):
        return proof
    inside = {top: True for top in (disks[0].point, *proof.open) if is_within(top, disks[0].point)}
    return msgspec.structs.replace(proof, regions=proof.regions | inside)


def is_local(disks: Disks, path: str) -> bool:
    """Return whether a path is on the machine's root disk or another of its own, where no look waits for a server."""
    disk = _disk_at(disks, path)
    return disk.point == "/" or guarantees_of(disk.kind).one_machine


def _disk_at(disks: Disks, path: str) -> Disk:
    above = (one for one in disks.mounts if is_within(path, one.point))
    return max(above, key=lambda one: len(one.point), default=Disk("/", ""))
