"""What moves with a worker besides CRIU's images, and what its server tells the shim about that.

`kept` is always the number of a descriptor in the deputy.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

ENTRY = "worker"
"""The entry of relay.img that has the `WorkerState`."""


class FileStat(NamedTuple):
    """The result of stat() in the job, in the order of `fuse_nodes.STAT`."""

    device: int
    inode: int
    links: int
    mode: int
    uid: int
    gid: int
    special_device: int = 0  # that a device file stands for
    size: int = 0
    block_size: int = 4096
    blocks: int = 0
    atime: int = 0
    atime_ns: int = 0
    mtime: int = 0
    mtime_ns: int = 0
    ctime: int = 0
    ctime_ns: int = 0


class OpenFile(msgspec.Struct, frozen=True, array_like=True):
    """A file that the worker has open in its job."""

    kept: int
    flags: int
    about: FileStat


class FileUse(msgspec.Struct, frozen=True, array_like=True):
    """The name of an `OpenFile`, and why it is not local: others write it too, or the worker has locked it."""

    kept: int
    path: bytes
    in_turns: bool
    locked: bool


class MappableFile(msgspec.Struct, frozen=True, array_like=True):
    """An `OpenFile` that the worker may want to map for writing."""

    kept: int
    path: bytes
    inode: int


class LeavingSocket(msgspec.Struct, frozen=True, array_like=True):
    """A socket between the worker and its job, with the data in transit to the worker and from it."""

    inode: int
    kept: int
    incoming: bytes = b""
    outgoing: bytes = b""


class SavedSocket(msgspec.Struct, frozen=True, array_like=True):
    """A `LeavingSocket` in the images, where a process and its descriptor name it."""

    pid: int
    fd: int
    kept: int
    incoming: bytes
    outgoing: bytes


class FarSemaphore(msgspec.Struct, frozen=True, array_like=True):
    """A semaphore that stays in the job."""

    address: int
    kept: int


class SharedMemory(msgspec.Struct, frozen=True):
    """The deputy's socket to `memory/keeper.py`, and the number and size of each file of shared memory."""

    socket: int
    regions: list[tuple[int, int]]


class Trapped(msgspec.Struct, frozen=True):
    """The state of a worker's trapped calls: see `shim/trapped/`."""

    group: int  # its process group in its job
    outputs: list[int]
    locks: bool  # its deputy keeps some for it


class WorkerState(msgspec.Struct, frozen=True, kw_only=True):
    """What the next pod of a worker begins with."""

    files: list[OpenFile]
    kept: list[FileUse] = []
    directories: list[str]
    semaphores: dict[str, list[FarSemaphore]] = {}  # by PID; these two only on its first move
    code: bytes = b""  # of the wrappers
    memory: SharedMemory | None = None
    sockets: list[SavedSocket] = []
    trapped: Trapped | None = None


class Settled(msgspec.Struct, kw_only=True):
    """A server's answer to `commands.STILL`."""

    refused: str = ""  # why it has not paused
    unmovable: str = ""  # why it has, but cannot be dumped
    files: list[OpenFile] = []
    kept: list[FileUse] = []
    mappable: list[MappableFile] = []
    inodes: list[tuple[int, int]] = []  # the inode that the worker sees, and `kept`
    sockets: list[LeavingSocket] = []
