"""The table of places: which parts of a job's root come from its home, and which are the node's."""

from __future__ import annotations

import msgspec

from omcore.capture.temp_files.run_places import LOCKS, OF_HOME
from omcore.files.places.proof import Proof
from omcore.protocol.messages.disks import DIRECTORY, FILE, UNUSED
from omcore.types.places import PlaceTable, is_within

KERNEL = ("/proc", "/sys", "/dev", "/run")
TEMPORARY = ("/tmp", "/var/tmp")
IN_MEMORY = "/dev/shm"
SYSTEM = ("/usr", "/etc", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32")
"""What packages install, apart from /usr/local."""
LOCAL = (*SYSTEM, "/var", "/opt", "/boot", "/snap")
"""What a node of a cluster with a shared home keeps for itself."""
WITH_DATA = ("/var", "/opt")
OF_SERVICES = ("/var/lib", "/var/log", "/var/cache", "/var/spool", "/var/snap", "/var/crash", "/var/run", "/var/lock")
_NO_DISKS = ("rpc_pipefs", "fuse.lxcfs", "proc", "sysfs")
TRAPPED_ARCHITECTURE = "x86_64"
"""Only there can a job's calls be held.  Elsewhere, only serving a whole disk keeps appends from two nodes apart."""
_BY_HAND = "/usr/local"
_ACCOUNTS = ("/var/lib/sss", "/var/lib/samba/winbindd_privileged")  # where the node's services answer for users


class Work(msgspec.Struct, frozen=True):
    """What the table must know of a job.  No path passes a symbolic link."""

    directory: str
    named: tuple[str, ...] = ()  # the directories that it uses
    programs: tuple[str, ...] = ()  # the files of home's system that it starts from
    home_lacks_program: bool = False
    gpus: bool = False
    home_system: bool | None = None  # None: as the machines suggest
    before: PlaceTable | None = None  # on the node that it leaves
    kept: tuple[str, ...] = ()  # the temporary directories that it shares with home; the others are its own
    appended: tuple[str, ...] = ()  # the files that it has open for appending
    own_outputs: tuple[str, ...] = ()  # those that its start has emptied, so that they have no other writer
    data: tuple[str, ...] = ()  # the directories below /var and /opt to which its owner can write


def is_proven(proof: Proof, directory: str) -> bool:
    """Return whether a job may work in the node's directory of this name."""
    if is_within(directory, *proof.home.own_paths, *proof.node.own_paths):
        return True
    return proof.is_shared(directory) and not _is_private(proof, directory)


def table_for(proof: Proof, work: Work) -> PlaceTable | None:
    """Return the job's places on the node; None if all are the node's."""
    home, node, proven = proof.home, proof.node, is_proven(proof, work.directory)
    own, home_system = (*home.own_paths, *node.own_paths), _has_home_system(proof, work, proven)
    needed = [path for path in (work.directory, *work.named) if not is_proven(proof, path)]
    data = _data_places(proof, work)
    cached_twice = _cached_twice(proof, own)

    def is_temporary_at_home(path: str, place: str) -> bool:
        if (region := proof.region_of(path)) != place and is_within(region, place):  # a disk that is mounted there
            in_use = any(is_within(one, region) for one in needed) or any(one.point == region for one in node.mounts)
            return not proof.is_shared(path) and (in_use or is_temporary_at_home(place, place))
        return place in work.kept and not is_proven(proof, place)

    def is_at_home(path: str) -> bool:
        top = "/".join(path.split("/")[:2])
        if path in OF_HOME and not is_within(path, *own):
            homes, nodes = (home.locks, node.locks) if path == LOCKS else (home.users, node.users)
            is_one = (home.boot, homes) == (node.boot, nodes)  # two engines of one machine need no view
            return bool(homes) and (not is_one or any(is_within(one, path) for one in work.named))
        if is_within(path, *KERNEL, *own):
            return False
        if node.architecture != TRAPPED_ARCHITECTURE and proof.region_of(path) in cached_twice:
            return True
        if place := _temporary(path):
            return is_temporary_at_home(path, place)
        if proof.is_shared(path) or is_within(path, *_ACCOUNTS):
            return False
        if path == "/":
            return not proven
        if top not in home.tops and not _is_system(path):
            return not proven and node.tops.get(top) != DIRECTORY
        if proven and home.tops.get(top) in (UNUSED, FILE):
            return False
        if is_within(path, *data):
            return True
        if is_within(path, *LOCAL) if proven else _is_system(path):
            return home_system
        return True

    links = {top for top, kind in home.tops.items() if kind.startswith("->") and node.tops.get(top) == kind}
    paths = {"/", *home.tops, *node.tops, *proof.regions, *own, *KERNEL, *TEMPORARY, *_ACCOUNTS, _BY_HAND}
    paths |= {*data, *OF_HOME}
    chosen: dict[str, bool] = {}
    for path in sorted((path for path in paths if not is_within(path, *links)), key=lambda path: (len(path), path)):
        above = max((one for one in chosen if is_within(path, one)), key=len, default=None)
        if (side := is_at_home(path)) != (None if above is None else chosen[above]):
            chosen[path] = side
    at_home = tuple(sorted(path for path, side in chosen.items() if side))
    if not (at_home or cached_twice):
        return None
    table = PlaceTable(
        at_home,
        tuple(sorted(chosen.keys() - at_home)),
        mounts=home.stamp,
        cached_twice=cached_twice,
        direct_appends=tuple(path for path in (*own, *work.own_outputs) if is_within(path, *cached_twice)),
    )
    has_needed_home = work.before is not None and not work.before.independent
    used = (work.directory, *work.named, *work.programs, "/usr", "/etc", *TEMPORARY * has_needed_home)
    direct = (top for top in proof.regions if not (table.is_at_home(top) or is_within(top, *KERNEL)))
    shares = any(proof.is_shared(top) and not _is_private(proof, top) for top in direct)
    needs_home = any(map(table.is_at_home, used)) or any(map(table.appends_through_home, work.appended))
    return msgspec.structs.replace(table, independent=not needs_home, shares=shares)


def _cached_twice(proof: Proof, own: tuple[str, ...]) -> tuple[str, ...]:
    """Return the shared disks on which an append of the node could overwrite one of another machine."""
    tops = (top for top, is_shared in proof.regions.items() if is_shared and top not in (*proof.one_kernel, "/"))
    return tuple(sorted(top for top in tops if not (is_within(top, *own) or _is_private(proof, top))))


def _data_places(proof: Proof, work: Work) -> set[str]:
    """Return the places that give a job those disks and directories below /var and /opt that are not shared.

    A mount needs a mount point.  So if the node has nothing mounted there, all of /var or /opt is home's.
    """
    found, on_node = set(), {one.point for one in proof.node.mounts}
    own = (*proof.home.own_paths, *proof.node.own_paths)
    disks = (one.point for one in proof.home.mounts if one.kind not in _NO_DISKS and one.point in proof.regions)
    keeps_system = work.home_lacks_program or work.gpus or proof.home.architecture != proof.node.architecture
    for point in (*disks, *work.data):
        if not is_within(point, *WITH_DATA) or point in (*WITH_DATA, *OF_SERVICES):
            continue
        if proof.is_shared(point) or is_within(point, *TEMPORARY, *own):
            continue
        alone = point in on_node or is_within(point, *OF_SERVICES) or keeps_system
        found.add(point if alone else "/".join(point.split("/")[:2]))
    return found


def _has_home_system(proof: Proof, work: Work, proven: bool) -> bool:
    home, node = proof.home, proof.node
    if not proven and _is_system(work.directory):
        return True
    if home.architecture != node.architecture or work.gpus:  # a card's libraries must match the node's driver
        return False
    if work.home_system is not None:
        return work.home_system
    return not (proven or work.home_lacks_program or (home.packages and home.packages == node.packages))


def _is_system(path: str) -> bool:
    return is_within(path, *SYSTEM) and not is_within(path, _BY_HAND)


def _temporary(path: str) -> str:
    return next((place for place in TEMPORARY if is_within(path, place)), "")


def _is_private(proof: Proof, path: str) -> bool:
    """A guest from another machine gets empty temporary directories, even if they are on a shared disk."""
    place = _temporary(path)
    return bool(place) and proof.home.boot != proof.node.boot and is_within(place, proof.region_of(path))
