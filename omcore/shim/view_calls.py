"""What a shim and an engine ask of a node's view of a home's files; see `omcore.files.service`.

A connection to the view's socket carries one call and its reply.  A view outlives updates, so these only gain fields.
`grant` names the right of one copy of a job to change home's files.
"""

from __future__ import annotations

import errno
import os
import select
import struct

import msgspec

from omcore.host.linux import syscalls

MOST_BYTES, MOST_DESCRIPTORS = 8 << 20, 250
_HEAD = struct.Struct(">I?")
PROBE = (1 << 63) - 0x6F6D76
"""A test for a lock on just this byte finds one from the view's number for the open file to the `owner_mark`."""


MOUNT_NAME = "omview-home"
"""The source of a view's mounts in a mount table."""
NOTICED_ERROR = errno.ERESTART
"""How a view ends a call for `trapped/noticed_calls.py`."""
NOTICE = struct.Struct("3i12x8sQ")
"""The siginfo that it sends then: `NOTICE_MARK`, and the number of the call's tripwire, or `ABOUT_KEYS`, or 0."""
ACL_PREFIX = "system.omview."
"""Before the name of an ACL, which the kernel would not pass to the view: see `trapped/access_lists.py`."""
ABOUT_KEYS = 1  # no tripwire has this number
NOTICE_MARK = (19, 0, -1, b"omview\0\0")  # SIGSTOP, no error, SI_QUEUE and a value; the kernel rewrites the sender


UNTRAPPED_ADDRESSES = range(53, 60)
"""The lengths that the address of CRIU's socket can have.  No filter of ours may trap a connect() with one of them."""


def owner_mark(owner: int) -> int:
    """Return the kernel's random number for the owner of locks as an offset between all handles and `PROBE`."""
    return 1 << 62 | owner >> 3


class Admit(msgspec.Struct, frozen=True, tag=True):
    """Announces a grant, and how home is reached now.  `engine` can have a home whose port is `closed` call back."""

    grant: str
    host: str
    port: int
    key: bytes
    engine: str = ""
    closed: bool = False


class Attach(msgspec.Struct, frozen=True, tag=True):
    """Asks for a copy of the mounts.  The caller and its descendants change files under this grant from now on."""

    grant: str
    independent: bool = False  # these two: see `omcore.types.PlaceTable`
    mounts: str = ""
    tripwires: bool = False  # also asks for the mount of `omcore/files/service/view/tripwires.py`


class Begin(msgspec.Struct, frozen=True, tag=True):
    """Says that the caller has built its pod's root.  The view keeps the pod's mounts from here on."""

    grant: str
    points: tuple[bytes, ...] = ()  # where it has mounted; the call fails if home has undone one of these meanwhile


class Barrier(msgspec.Struct, frozen=True, tag=True):
    """Waits until the node's changes are at home, and home's changes show on the node."""

    grant: str
    arriving: bool = False  # the job has run elsewhere, and what it wrote there may not be on home's disk yet
    outward: bool = False  # only the first half, which is all that a message from the job needs
    lasting: bool = False  # asks for a descriptor: until that is readable, another such barrier would do nothing


class AskStanding(msgspec.Struct, frozen=True, tag=True):
    """Asks for the standing of a grant, without contacting home."""

    grant: str


class AskOwnFile(msgspec.Struct, frozen=True, tag=True):
    """Asks whether the job has created an open file on this node, and holds no lock of fcntl() on it."""

    grant: str
    device: str  # as mount tables show it
    inode: int


class MountFile(msgspec.Struct, frozen=True, tag=True):
    """Asks for a mount of one file of a network disk, as the disk's server has it now."""

    grant: str
    path: bytes  # absolute, and without symbolic links


class Prefetch(msgspec.Struct, frozen=True, tag=True):
    """Brings these files into the cache.  The paths are absolute and pass no symbolic link."""

    paths: tuple[bytes, ...]


class OfferLocks(msgspec.Struct, frozen=True, tag=True):
    """Has home keep the locks of a frozen job for its next copy.

    For a move `to_home` nothing is kept, and the call fails with EAGAIN if a program there waits for one of them.
    """

    grant: str
    to_home: bool = False


class SettleLocks(msgspec.Struct, frozen=True, tag=True):
    """Says that this copy of a job is the one that will run, and so ends an offer.  Home's answer is not awaited."""

    grant: str
    restored: bool = False  # it has opened its open files elsewhere


class Abandon(msgspec.Struct, frozen=True, tag=True):
    """Ends every wait of a grant's processes with an error, refuses their changes, and lets the view forget it."""

    grant: str


ViewCall = (
    Admit | Attach | Begin | Barrier | AskStanding | AskOwnFile | MountFile | Prefetch | OfferLocks | SettleLocks
    | Abandon
)  # fmt: skip


class HeldLock(msgspec.Struct, frozen=True):
    """A lock that home holds for a job.  Neither CRIU nor /proc shows it."""

    pid: int  # who took it, by the numbers of its pod; 0 if that process is gone
    path: bytes
    inode: int
    flock: bool  # else it was taken with fcntl()
    owner: int  # equal for the ranges of one process, or of one open file
    exclusive: bool
    start: int
    end: int  # the last byte
    handles: tuple[int, ...] = ()  # the view's numbers for the open files through which its owner has locked


class Standing(msgspec.Struct, frozen=True):
    """How the work under one grant stands."""

    late_error: str = ""  # a write has failed after write() had returned: the job must fail
    lost: str = ""  # why the job must not continue; its requests fail already
    stalled_s: float = 0.0  # how long its oldest request has waited for home
    waiting: tuple[int, ...] = ()  # the threads that wait for home, by the node's numbers; they cannot be stopped
    locks: tuple[HeldLock, ...] = ()
    view_stalled_s: float = 0.0  # as `stalled_s`, of anybody's request, such as the engine's before a move
    unused: bool = False  # it has touched none of home's places: it neither waits for home, nor can it be lost
    wanted_keys: str = ""  # where the keys are for which it was stopped last


class Counts(msgspec.Struct, frozen=True):
    """What a view has done since its start, and what it holds."""

    trips: int = 0  # round trips in series that somebody has waited for
    requests: int = 0  # sent to home
    fetched_bytes: int = 0
    cached_bytes: int = 0
    files: int = 0  # known to the view


class Reply(msgspec.Struct, frozen=True):
    """The reply to any call."""

    error: int = 0
    text: str = ""
    standing: Standing = Standing()
    counts: Counts = Counts()
    is_own: bool = False  # answers `AskOwnFile`


def send(fd: int, message: object, descriptors: list[int]) -> None:
    """Write one message, and pass descriptors with it; raises OSError."""
    body = msgspec.msgpack.encode(message)
    data = memoryview(_HEAD.pack(len(body), bool(descriptors)) + body)
    while data:
        data = data[os.write(fd, data) :]
    if descriptors:
        syscalls.send_fds(fd, descriptors)


def receive(fd: int, within_s: float | None) -> tuple[bytes, list[int]]:
    """Read one message and its descriptors; raises OSError."""
    size, passes = _HEAD.unpack(_exactly(fd, _HEAD.size, within_s))
    if size > MOST_BYTES:
        raise OSError(errno.EMSGSIZE, "the message is too long")
    body = _exactly(fd, size, within_s)
    if not passes:
        return body, []
    _await(fd, within_s)
    return body, syscalls.receive_fds(fd, MOST_DESCRIPTORS)


def body_of(data: bytes) -> bytes | None:
    """Return what `receive` would, if these bytes are one whole message without descriptors."""
    body = data[_HEAD.size :]
    return body if data[: _HEAD.size] == _HEAD.pack(len(body), False) else None


def _await(fd: int, within_s: float | None) -> None:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    if not poll.poll(None if within_s is None else within_s * 1000):
        raise TimeoutError(errno.ETIMEDOUT, "home does not answer")


def _exactly(fd: int, size: int, within_s: float | None) -> bytes:
    data = b""
    while len(data) < size:
        _await(fd, within_s)
        if not (piece := os.read(fd, size - len(data))):
            raise ConnectionResetError(errno.ECONNRESET, "the file service has ended")
        data += piece
    return data


def begin(socket: int, call: object, passed: list[int]) -> int:
    """Send a call to a unix socket, of which `socket` is an O_PATH descriptor, and return the connection."""
    fd = syscalls.connect_to(f"/proc/self/fd/{socket}")
    try:
        send(fd, call, passed)
    except OSError:
        os.close(fd)
        raise
    return fd


def exchange(socket: int, call: object, within_s: float | None, passed: list[int]) -> tuple[bytes, list[int]]:
    """Make one call, and return its answer; raises OSError."""
    fd = begin(socket, call, passed)
    try:
        return receive(fd, within_s)
    finally:
        os.close(fd)


def ask(socket: int, call: ViewCall, within_s: float | None) -> tuple[Reply, list[int]]:
    """Call a view.  Raises ConnectionError if it is dead, TimeoutError, or the OSError with which it refuses."""
    data, descriptors = exchange(socket, call, within_s, [])
    return reply_of(data), descriptors


def reply_of(data: bytes) -> Reply:
    """Decode a view's reply; raises the OSError with which it refuses."""
    reply = msgspec.msgpack.decode(data, type=Reply)
    if reply.error:
        raise OSError(reply.error, reply.text)
    return reply
