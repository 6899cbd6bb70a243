"""The messages between a view and its server.  Decoding checks every bound.  They only gain fields, at their ends."""

from __future__ import annotations

import errno
from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec
from msgspec import Meta

from omcore.host.linux.file_calls import Attributes

BLOCK = 1 << 20
MOST_FRAME = 8 << 20
LONGEST_NAME = 1024
MOST_NAMES = 4096
"""A larger directory is lent name by name."""
MOST_BORROWED = 1400
"""So many names fit into one message even if all are symbolic links of the greatest length."""
SMALL, MOST_FETCHED = 256 << 10, 4 << 20
NO_END = (1 << 63) - 1
LOCK_WAIT_S = 0.05
MOST_COPIED = 16 << 20
"""So many bytes of a `Copy` keep a lane only for a moment."""
FENCED = errno.EKEYREVOKED
SAME_BYTES = errno.EBADE
"""The error of a `Write` with `before`: another machine has changed bytes that it changes too."""
KEYS = errno.EREMOTE
"""The error of a request for the user's keys, which never leave home."""
GONE, ATTRIBUTES, CONTENT, REMOVED = range(4)
"""What a `Recall` is about.  The last is for a directory whose removal no event has told."""
NOT_LENT = -1
"""As the kind of an entry: the name may have changed already."""

Number = Annotated[int, Meta(ge=0, le=NO_END)]
Wide = Annotated[int, Meta(ge=-NO_END - 1, le=NO_END)]
Word = Annotated[int, Meta(ge=0, le=(1 << 31) - 1)]
Id = Annotated[int, Meta(ge=-1, le=(1 << 32) - 2)]
Name = Annotated[bytes, Meta(min_length=1, max_length=LONGEST_NAME)]
Names = Annotated[tuple[Name, ...], Meta(max_length=MOST_BORROWED)]
Data = Annotated[bytes, Meta(max_length=BLOCK)]
Key = tuple[int, int, int]
"""Volume, inode and birth.  A volume is one of home's mounts, under a number that survives a reboot."""
Stamp = tuple[int, int, int]


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The compact form of all that travels."""


class Facts(Attributes, frozen=True, array_like=True):
    """What home says about a file."""

    key: Key
    may: int  # what access() allows
    old: bool  # it has not changed of late
    has_attributes: bool
    target: bytes | None  # of a symbolic link that may be followed
    lent: bool = False
    watched: bool = False  # else changes may be found only by their stamps
    lasting: bool = True  # its stamp will also show a change that is made while no server runs
    fails_at_close: bool = False  # its disk may report the error of a write only then
    birth: int = 0  # 0 if its disk keeps none
    has_keys: bool = False  # to open it fails with `KEYS`

    @property
    def stamp(self) -> Stamp:
        """What a change of the file changes."""
        return self.size, self.mtime, self.ctime


class Place(Message, frozen=True):
    """A file, and the way to it if home holds no handle.  `path` is None if it has no name."""

    key: Key
    parent: Key | None
    path: Annotated[tuple[Name, ...], Meta(max_length=4096)] | None


class Entry(Message, frozen=True):
    """A name in a directory.  Without `facts` nothing is lent about it."""

    name: bytes
    facts: Facts | None
    inode: int = 0
    kind: int = 0
    position: int = 0  # home's own, of the next entry
    data: bytes | None = None


class Call(Message, frozen=True, tag=True):
    """A request that may be repeated without harm."""


class Change(Call, frozen=True):
    """A request that changes a file, and needs a grant."""


class Hello(Call, frozen=True):
    """The first request of a session.  `before` names the last one."""

    before: Annotated[bytes, Meta(max_length=16)]


class Barrier(Call, frozen=True):
    """Answered after all recalls of earlier changes; with `mounts`, by home's mount points.

    The answer's numbers are the volumes that it has left out, because they hang.  With `alone`, it is about the
    request's volume only, however long that takes.
    """

    mounts: bool = False
    alone: bool = False


class List(Call, frozen=True):
    """Borrows a directory: all of it unless it is large, and `also` these names."""

    place: Place
    also: Names = ()


class Scan(Call, frozen=True):
    """Reads some names of a directory without borrowing them.  If there may be more, `handle` needs a `Close`."""

    place: Place
    position: Number
    handle: Number = 0  # of an open directory; 0 if its names need not be exact
    continues: bool = False  # home has told the position under this handle


class Look(Call, frozen=True):
    """Borrows one name.  With `hold`, home can open the file for a moment even if it is replaced."""

    place: Place
    name: Name
    hold: bool = False
    afresh: bool = False  # a network disk is to ask its server


class ClaimPipe(Call, frozen=True):
    """Fails unless the grant's job has made this named pipe, on whatever node."""

    place: Place


class Fetch(Call, frozen=True):
    """Borrows some names of a directory, with the content of the small files among them."""

    place: Place
    names: Names


class Stat(Call, frozen=True):
    """Asks for a file's facts.  With `keep`, home keeps a directory open, and answers with its present path too."""

    place: Place
    keep: bool | None = None  # False ends that, as does the end of the loan


class Return(Call, frozen=True):
    """Ends the loan of a directory, or only of these names in it."""

    key: Key
    names: Names = ()


class Space(Call, frozen=True):
    """Asks what statvfs() tells."""

    place: Place


class GetAttribute(Call, frozen=True):
    """Reads an extended attribute, or lists them."""

    place: Place
    name: Name | None


class Open(Call, frozen=True):
    """Opens a file under a handle that the view has chosen.  Unless `by_key`, it must still have that name."""

    place: Place
    handle: Number
    flags: Word
    by_key: bool = False
    again: bool = False  # the job has had it open, so its mode does not count for its owner


class Read(Call, frozen=True):
    """Reads from an open file."""

    handle: Number
    offset: Number
    size: Annotated[int, Meta(ge=0, le=BLOCK)]


class Seek(Call, frozen=True):
    """Finds the next data or hole."""

    handle: Number
    offset: Number
    whence: Annotated[int, Meta(ge=3, le=4)]


class Sync(Call, frozen=True):
    """Calls fsync() on an open file or on a directory.  With `as_close`, it only asks for the errors of close()."""

    what: Number | Place
    as_close: bool = False


class Close(Call, frozen=True):
    """Closes a handle."""

    handle: Number


class Lock(Call, frozen=True):
    """Takes, releases or tests a lock.  `owner` is None for flock().

    With `alone`, no other machine may have any lock on the file while this node uses it.
    """

    handle: Number
    owner: int | None
    kind: Annotated[int, Meta(ge=0, le=2)]
    start: Number
    end: Number
    test: bool = False
    alone: bool = False
    waits: bool = False  # for about `LOCK_WAIT_S`, if it is busy; later requests may be answered first


class Unlock(Call, frozen=True):
    """Releases all that an owner has locked in a file."""

    handle: Number
    owner: int


class OfferLocks(Call, frozen=True):
    """Keeps the grant's locks on this volume for the next copy of its job; see `view_calls.OfferLocks`."""

    to_home: bool = False


class SettleLocks(Call, frozen=True):
    """Ends an offer, and releases the locks of the job's other copies on this volume."""


class Secure(Change, frozen=True):
    """Asks for a `Durable` about this volume."""


class Create(Change, frozen=True):
    """Opens a name with O_CREAT, or makes a file without a name."""

    place: Place
    name: Name | None
    handle: Number
    flags: Word
    mode: Word
    umask: Word
    may_exist: bool = False  # else a file that exists gives ESTALE, or EEXIST with O_EXCL


class Make(Change, frozen=True):
    """Makes a directory, a symbolic link, an empty file, a socket or a named pipe."""

    place: Place
    name: Name
    mode: Word
    umask: Word
    target: Annotated[bytes, Meta(max_length=4096)] = b""


class Link(Change, frozen=True):
    """Gives `file` a further name."""

    place: Place
    name: Name
    file: Place


class Remove(Change, frozen=True):
    """Removes a name."""

    place: Place
    name: Name
    directory: bool


class Rename(Change, frozen=True):
    """Renames, perhaps with RENAME_NOREPLACE or RENAME_EXCHANGE."""

    place: Place
    name: Name
    new_place: Place
    new_name: Name
    flags: Annotated[int, Meta(ge=0, le=2)]


class Set(Change, frozen=True):
    """Changes a file's attributes.  `times` are as for utimensat(), so that only home's clock stamps files."""

    place: Place
    handle: Number | None = None
    mode: Word | None = None
    owner: tuple[Id, Id] | None = None
    size: Number | None = None
    times: tuple[Wide, Word, Wide, Word] | None = None


class SetAttribute(Change, frozen=True):
    """Writes an extended attribute, or removes it."""

    place: Place
    name: Name
    value: Data | None
    flags: Annotated[int, Meta(ge=0, le=3)] = 0


class Write(Change, frozen=True):
    """Writes, or appends if there is no offset.  With `before`, only the bytes that differ from it are written."""

    handle: Number
    offset: Number | None
    data: Data
    before: Data | None = None
    again: bool = False  # an earlier server may have written it


class Allocate(Change, frozen=True):
    """Calls fallocate()."""

    handle: Number
    mode: Word
    offset: Number
    size: Number


class Copy(Change, frozen=True):
    """Calls copy_file_range() between two open files of one volume.  `handle` is the target."""

    handle: Number
    offset: Number
    source: Number
    source_offset: Number
    size: Annotated[int, Meta(ge=0, le=MOST_COPIED)]


class Request(Message, frozen=True):
    """A call to the lane of a volume."""

    serial: Number
    volume: Number
    grant: Annotated[str, Meta(max_length=64)]
    call: (
        Hello | Barrier | List | Scan | Look | Fetch | Stat | Return | Space | GetAttribute | Open | Read | Seek | Sync
        | Close | Lock | Unlock | OfferLocks | SettleLocks | Secure | Create | Make | Link | Remove | Rename
        | Set | SetAttribute | Write | Allocate | ClaimPipe | Copy
    )  # fmt: skip


class Erased(Message, frozen=True):
    """What home's last reboot has taken from its /tmp."""

    grants: tuple[str, ...]  # of the jobs that had it then
    names: tuple[bytes, ...] | None  # at its top; None: any name may be gone


class Answer(Message, frozen=True, tag=True):
    """The answer to a request.  `facts` are about its place or handle."""

    serial: int = 0
    error: int = 0
    facts: Facts | None = None
    entries: tuple[Entry, ...] = ()
    complete: bool = False  # the entries are all that the directory has
    data: bytes = b""
    numbers: tuple[int, ...] = ()
    needs_barrier: bool = False  # with a lock: its last holder's changes on other volumes may not be recalled yet
    erased: Erased | None = None  # in the answer to `Hello`
    incarnation: bytes = b""  # there too: it changes when home's runtime directory is lost, as in a power cut
    existed: bool = False  # with `Create`: it has opened a file that was there


class Recall(Message, frozen=True, tag=True):
    """Ends a loan: of a name in a directory, or of a file's attributes or content."""

    what: int
    key: Key
    name: bytes = b""
    removed: bool = False  # the name was not just moved


class Durable(Message, frozen=True, tag=True):
    """The changes of a volume up to this request are on home's disk, or could not be written."""

    volume: int
    serial: int
    error: int = 0


News = Answer | Recall | Durable
_encode = msgspec.msgpack.Encoder().encode


def frame(message: Message) -> bytes:
    """Return a message with its length before it."""
    body = _encode(message)
    return len(body).to_bytes(4, "big") + body


def unframe(buffer: bytearray) -> Iterator[bytearray]:
    """Remove and yield the complete messages at the start of `buffer`.  Raises ValueError for one that is too long."""
    while len(buffer) >= 4:
        if (end := 4 + int.from_bytes(buffer[:4], "big")) > MOST_FRAME:
            raise ValueError("a message is too long")
        if len(buffer) < end:
            return
        body = buffer[4:end]
        del buffer[:end]
        yield body


def batches(names: Iterable[bytes]) -> list[tuple[bytes, ...]]:
    """Return names in portions for one request each."""
    every = tuple(names)
    return [every[at : at + MOST_BORROWED] for at in range(0, len(every), MOST_BORROWED)]


def failure(number: int) -> OSError:
    """Return the exception for an errno."""
    return OSError(number, errno.errorcode.get(number, "error"))
