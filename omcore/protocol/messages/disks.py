"""Messages by which a home finds out which file systems it shares with a node: see `omcore.files.places`."""

from __future__ import annotations

from typing import Annotated, ClassVar

import msgspec

from omcore.types import Actor, Check
from omcore.types.places import MOST_PLACES, PlacePath

MOST_MOUNTS, MOST_TOPS, MOST_OWN = 400, 200, 64
DIRECTORY, UNUSED, FILE = "directory", "unused", "file"
"""The kinds of entry in /, beside links.  The owner of a job can neither find nor put anything in an `UNUSED` one."""
_Paths = Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_PLACES)]


class Disk(msgspec.Struct, frozen=True):
    """A mount.  `export` has the server's address and path, if it is NFS with locks at the server."""

    point: PlacePath
    kind: str
    export: str = ""
    read_only: bool = False


class Disks(msgspec.Struct, frozen=True):
    """What decides the places of a job on one machine.  `stamp` changes with its disks, and with any new mount."""

    boot: str
    architecture: str
    packages: str  # a digest of their list; "" if there is none
    tops: Annotated[dict[PlacePath, str], msgspec.Meta(max_length=MOST_TOPS)]  # a kind, or "->" and a link's target
    mounts: Annotated[tuple[Disk, ...], msgspec.Meta(max_length=MOST_MOUNTS)]
    own_paths: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_OWN)] = ()
    stamp: str = ""
    locks: Annotated[tuple[int, ...], msgspec.Meta(max_length=2)] = ()  # device and inode of /run/lock, if it exists
    kernel_mark: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] = 0  # see `omcore/files/places/kernel_mark.py`
    users: Annotated[tuple[int, ...], msgspec.Meta(max_length=2)] = ()  # as `locks`, of /run/user


class AskDisks(msgspec.Struct, frozen=True):
    """Asks a node for its disks, unless they still have the stamp `known`, and whether it has these system files."""

    names_files: ClassVar[bool] = True
    known: str = ""
    programs: _Paths = ()


class DisksTold(msgspec.Struct, frozen=True):
    """Answers `AskDisks`.  `no_view` says why the node cannot mount a home's files."""

    disks: Disks | None
    lacks_program: bool = False
    no_view: tuple[Check, ...] = ()


class Mark(msgspec.Struct, frozen=True):
    """The numbers of a file.  All are 0 if its file system has not answered in time."""

    device: int = 0
    inode: int = 0
    changed_ns: int = 0
    directory: bool = True
    locked: bool = False  # it is a witness, and home's locks on it exclude this machine


class AskMarks(msgspec.Struct, frozen=True):
    """Asks a node to look these paths up for a user."""

    names_files: ClassVar[bool] = True
    paths: _Paths
    actor: Actor | None = None


class Marks(msgspec.Struct, frozen=True):
    """Answers `AskMarks`.  It leaves out the paths that are missing, or pass a symbolic link."""

    names_files: ClassVar[bool] = True
    found: Annotated[dict[str, Mark], msgspec.Meta(max_length=MOST_PLACES)]
