"""The only way from a request to a file: one name at a time, never through a symbolic link, never upwards."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
import time
import zlib
from collections import OrderedDict
from collections.abc import Iterator

import msgspec

from omcore.files.service.server import descriptors
from omcore.files.service.server.hidden import Hidden, Identity, MountTable
from omcore.files.service.wire import KEYS, NO_END, Facts, Key, Place, failure
from omcore.host.linux import file_calls, syscalls
from omcore.host.linux.file_calls import Statx

SERVED_ATTRIBUTES = ("user.", "system.")
_HANDLE = os.O_PATH | os.O_NOFOLLOW
_HOLD_S = 5.0
_OTHER_NUMBER = 1 << 61
_SHARED = stat.S_ISVTX | stat.S_IWOTH


class Handle(msgspec.Struct, frozen=True):
    """A descriptor that follows a file wherever it is renamed."""

    fd: int
    key: Key
    identity: Identity
    mount: int
    masked: bool = False
    has_keys: bool = False
    foreign: bool = False  # another user's, in a directory like /tmp

    @property
    def path(self) -> str:
        """A name for the calls that take no O_PATH descriptor."""
        return f"/proc/self/fd/{self.fd}"


def present_path(directory: Handle) -> bytes:
    """Return where a directory is now; nothing if it is removed, or too deep."""
    with contextlib.suppress(OSError):
        if os.fstat(directory.fd).st_nlink:
            return os.readlink(os.fsencode(directory.path))
    return b""


def check_name(name: bytes) -> None:
    """Refuse all but the name of an entry of a directory."""
    if b"/" in name or b"\0" in name or name in (b".", b".."):
        raise failure(errno.EINVAL)


class Aliases:
    """The keys by which the views know the files that were made again after a reboot (`kept_tmp.py`)."""

    def __init__(self, known: dict[Key, Key]) -> None:
        self._known = known
        self._taken = {key[:2] for key in known.values()}

    def of(self, key: Key) -> Key:
        """Return the key that the views are told.  No other file may show the inode number of an alias."""
        if key[:2] in self._taken and key not in self._known:
            return key[0], key[1] ^ _OTHER_NUMBER, key[2]
        return self._known.get(key, key)

    def numbers(self, inodes: set[int]) -> frozenset[int]:
        """Return each number that the key of a file with one of these real inodes may have."""
        others = (inode ^ _OTHER_NUMBER for _, inode in self._taken if inode in inodes)
        return frozenset((*inodes, *others, *(alias[1] for key, alias in self._known.items() if key[1] in inodes)))


class LaneHandles:
    """One lane's handles.  Those of directories that nobody keeps are closed when there are many, and found by path."""

    def __init__(self, hidden: Hidden, mounts: MountTable, young_s: float, aliases: Aliases | None = None) -> None:
        self.mounts, self._aliases = mounts, aliases or Aliases({})
        self.files: dict[Key, list[Handle]] = {}  # open for a node, or held for it
        self._hidden, self._young_ns = hidden, int(young_s * 1e9)
        self._directories: dict[Key, Handle] = {}
        self._spare: OrderedDict[Key, None] = OrderedDict()  # the directories that nobody keeps, in the order of use
        self._keepers: dict[Key, set[object]] = {}
        self._held: list[tuple[float, Handle]] = []

    def root(self) -> Handle:
        """Open home's root directory."""
        found = file_calls.status(fd := os.open("/", _HANDLE))
        return Handle(fd, self._key(0, found, b""), found.identity, found.mount)

    def directory(self, place: Place) -> Handle:
        """Return the handle of a directory, which is valid until `trim`."""
        if (handle := self._directories.get(place.key)) is None:
            with self._by_name(place) as found:
                if not is_directory(found.key):
                    raise failure(errno.ENOTDIR)
                return self.remember(found)
        return self.remember(handle)

    def is_removed(self, key: Key) -> bool:
        """Return whether a directory of which there is a handle exists no more."""
        try:
            return key in self._directories and not os.fstat(self._directories[key].fd).st_nlink
        except OSError as error:
            return error.errno in (errno.ESTALE, errno.ENOENT)

    def remember(self, directory: Handle) -> Handle:
        """Make a directory reachable by its key for a while, and return the handle for that."""
        if (key := directory.key) not in self._directories:
            self._directories[key] = msgspec.structs.replace(directory, fd=os.dup(directory.fd))
        if key not in self._keepers:
            self._spare[key] = None
            self._spare.move_to_end(key)
        return self._directories[key]

    def renew(self, directory: Handle) -> None:
        """Replace the remembered handle of a directory.  On a network disk another machine can make that stale."""
        if (known := self._directories.get(directory.key)) and known.mount == directory.mount:
            os.dup2(directory.fd, known.fd, inheritable=False)

    def keep(self, directory: Handle, keeper: object) -> None:
        """Keep a result of `directory` open until `let_go`, if there is room."""
        with contextlib.suppress(OSError):
            descriptors.check_room()
            self._keepers.setdefault(directory.key, set()).add(keeper)
            self._spare.pop(directory.key, None)

    def let_go(self, key: Key, keeper: object) -> None:
        """Undo `keep`."""
        if keepers := self._keepers.get(key):
            keepers.discard(keeper)
            if not keepers:
                del self._keepers[key]
                self._spare[key] = None

    @contextlib.contextmanager
    def reach(self, place: Place, by_key: bool = True) -> Iterator[Handle]:
        """Yield a handle of any file.  Raises ESTALE if it is neither open nor at its path."""
        if is_directory(place.key):
            yield self.directory(place)
        elif (by_key or place.path is None) and place.key in self.files:
            yield self.files[place.key][0]
        else:
            with self._by_name(place) as handle:
                yield handle

    @contextlib.contextmanager
    def _by_name(self, place: Place) -> Iterator[Handle]:
        if place.path is None:
            raise failure(errno.ESTALE)
        with contextlib.ExitStack() as opened:
            try:
                if place.path and place.parent and place.parent in self._directories:
                    handle = self.enter(self._directories[place.parent], place.path[-1])
                else:
                    handle = self._walk(place.path)
            except FileNotFoundError, NotADirectoryError:
                raise failure(errno.ESTALE) from None
            opened.callback(os.close, handle.fd)
            if handle.key != place.key:
                raise failure(errno.ESTALE)
            yield handle

    def _walk(self, path: tuple[bytes, ...]) -> Handle:
        handle = self.root()
        for name in path:
            parent = handle
            try:
                handle = self.enter(parent, name)
            finally:
                os.close(parent.fd)
        return handle

    def key_at(self, path: bytes) -> Key:
        """Return the key of an absolute path that passes no symbolic link."""
        os.close((handle := self._walk(tuple(path.split(b"/")[1:]))).fd)
        return handle.key

    def enter(self, directory: Handle, name: bytes) -> Handle:
        """Open a name, and have the automounter mount it.  The caller closes the handle."""
        self._check_inside(directory, name)
        try:
            fd = os.open(name, _HANDLE | os.O_DIRECTORY, dir_fd=directory.fd)
        except NotADirectoryError:
            fd = os.open(name, _HANDLE, dir_fd=directory.fd)
        try:
            return self.adopt(fd, directory, name)
        except OSError:
            os.close(fd)
            raise

    def adopt(self, fd: int, directory: Handle, name: bytes) -> Handle:
        """Return the handle for a descriptor that was opened by this name."""
        found = file_calls.status(fd, cached=True)
        target = os.readlink(b"", dir_fd=fd) if stat.S_ISLNK(found.mode) else b""
        key = self._aliases.of(self._key(_volume(directory, name, found), found, target))
        return Handle(
            fd,
            key,
            found.identity,
            found.mount,
            masked=self._masks(directory, name, found),
            has_keys=self._hidden.keys.includes(directory.identity, name, found),
            foreign=_is_foreign(directory, found),
        )

    def _key(self, volume: int, found: Statx, target: bytes) -> Key:
        """An inode's number may be used again within one tick of the clock, so its type and target count too."""
        birth = found.birth if self.mounts.guarantees(found.mount).birth else 0
        return volume, found.identity[1], ((birth ^ zlib.crc32(target)) << 4 | found.mode >> 12) & NO_END

    def _masks(self, directory: Handle, name: bytes, found: Statx) -> bool:
        return self._hidden.masked.includes(directory.identity, name, found) or self.mounts.is_of_kernel(found.mount)

    def is_masked(self, handle: Handle) -> bool:
        """Return whether no job may use this file, not even at home."""
        return handle.masked or handle.identity in self._hidden.masked.inodes

    def has_keys(self, handle: Handle) -> bool:
        """Return whether a job may use this file only at home."""
        return handle.has_keys or handle.identity in self._hidden.keys.inodes

    def is_hidden(self, handle: Handle) -> bool:
        """Return whether no node may use this file."""
        return self.is_masked(handle) or self.has_keys(handle)

    def check_visible(self, handle: Handle) -> None:
        """Refuse a hidden file."""
        if self.is_hidden(handle):
            raise failure(errno.EACCES if self.is_masked(handle) else KEYS)

    def _check_inside(self, directory: Handle, name: bytes) -> None:
        check_name(name)
        if not self.is_masked(directory):
            self.check_visible(directory)
        elif name not in self.shown_in(directory):
            raise failure(errno.ENOENT)

    def shown_in(self, directory: Handle) -> set[bytes]:
        """Return the names that a masked directory shows."""
        return self._hidden.shown.get(directory.identity, set())

    def check_change(self, directory: Handle, name: bytes) -> None:
        """Refuse to make, remove or rename what is hidden, or a name that leads there."""
        check_name(name)
        self.check_visible(directory)
        if (directory.identity, name) in self._hidden.masked.ways:
            raise failure(errno.EACCES)
        if (directory.identity, name) in self._hidden.keys.ways:
            raise failure(KEYS)

    def look(self, directory: Handle, name: bytes) -> tuple[Key, Statx, bytes]:
        """Return the key, the status and the link's target of a name.  A mount on it is not contacted."""
        self._check_inside(directory, name)
        found = file_calls.status(directory.fd, name, cached=name in self.mounts.names)
        target = os.readlink(name, dir_fd=directory.fd) if stat.S_ISLNK(found.mode) else b""
        return self._aliases.of(self._key(_volume(directory, name, found), found, target)), found, target

    def facts_in(self, directory: Handle, name: bytes) -> Facts | None:
        """Describe a name; None if the automounter has yet to decide what it is."""
        key, found, target = self.look(directory, name)
        if key[0] != directory.key[0] or found.automounts:
            waits = found.automounts or self.mounts.kind(found.mount) == "autofs"
            return None if waits else self._facts(key, found, target, "")
        path = b"/proc/self/fd/%d/%s" % (directory.fd, name)
        shown = None if target and _is_foreign(directory, found) else target
        has_keys = self._hidden.keys.includes(directory.identity, name, found)
        return self._facts(key, found, shown, "" if self._masks(directory, name, found) else path, has_keys)

    def facts(self, handle: Handle, cached: bool = False) -> Facts:
        """Describe the file of a handle."""
        found = file_calls.status(handle.fd, cached=cached)
        target = os.readlink(b"", dir_fd=handle.fd) if stat.S_ISLNK(found.mode) else b""
        path = "" if cached or self.is_masked(handle) else handle.path
        return self._facts(handle.key, found, None if handle.foreign else target, path, self.has_keys(handle))

    def _facts(self, key: Key, found: Statx, target: bytes | None, path: str | bytes, has_keys: bool = False) -> Facts:
        may, has_attributes = os.R_OK | os.X_OK if stat.S_ISDIR(found.mode) else 0, False
        if stat.S_ISLNK(found.mode):
            may = os.R_OK | os.W_OK | os.X_OK
        elif path:
            may = sum(bit for bit in (os.R_OK, os.W_OK, os.X_OK) if os.access(path, bit))
            with contextlib.suppress(OSError):
                has_attributes = any(name.startswith(SERVED_ATTRIBUTES) for name in os.listxattr(path))
        disk = self.mounts.guarantees(found.mount)
        return Facts(
            *found.attributes(),
            key=key,
            may=may,
            old=disk.change_time and time.time_ns() - found.ctime > self._young_ns,
            has_attributes=has_attributes,
            target=target,
            lasting=disk.mapped_change_time,
            fails_at_close=not disk.one_machine,
            birth=max(0, min(found.birth, NO_END)),
            has_keys=has_keys,
        )

    def revalidate(self, place: Place) -> None:
        """Have a network disk ask its server about a file and its name, as open() does unless it is through /proc."""
        parent = self._directories.get(place.parent) if place.parent and place.path else None
        if parent and place.path:
            self.revalidate_name(parent, place.path[-1])

    def revalidate_name(self, directory: Handle, name: bytes) -> None:
        """Like `revalidate`, for a name that need not exist."""
        if not self.mounts.guarantees(directory.mount).events:
            self._check_inside(directory, name)
            syscalls.revalidate(directory.path)
            syscalls.revalidate(f"{directory.path}/{os.fsdecode(name)}", follow=False)

    def add(self, handle: Handle) -> None:
        """Make an open file reachable by its key."""
        self.files.setdefault(handle.key, []).append(handle)

    def close(self, handle: Handle) -> None:
        """Close a file that `add` was given."""
        self.files[handle.key].remove(handle)
        if not self.files[handle.key]:
            del self.files[handle.key]
        os.close(handle.fd)

    def hold(self, handle: Handle) -> None:
        """Keep a file reachable for a moment, and then close its handle."""
        self.add(handle)
        self._held.append((time.monotonic() + _HOLD_S, handle))

    def drop(self, key: Key) -> None:
        """Close the handle of a directory that nobody keeps."""
        self._spare.pop(key, None)
        if handle := self._directories.pop(key, None):
            os.close(handle.fd)

    def any_directory(self) -> int | None:
        """Open some directory of this volume for reading."""
        for handle in reversed(self._directories.values()):
            with contextlib.suppress(OSError):
                return os.open(handle.path, os.O_RDONLY | os.O_DIRECTORY)
        return None

    def trim(self, most: int | None = None) -> None:
        """Close the handles that are too many or too old.  Call it between requests."""
        most = descriptors.most_spare() if most is None else most
        while len(self._spare) > most:
            self.drop(next(iter(self._spare)))
        while self._held and (len(self._held) > most or self._held[0][0] < time.monotonic()):
            self.close(self._held.pop(0)[1])


def is_directory(key: Key) -> bool:
    """Return whether a key is that of a directory."""
    return key[2] & 15 == stat.S_IFDIR >> 12


def is_regular(key: Key) -> bool:
    """Return whether a key is that of a regular file."""
    return key[2] & 15 == stat.S_IFREG >> 12


def _volume(directory: Handle, name: bytes, found: Statx) -> int:
    """Devices and mounts get other numbers at each boot, so a volume is named after where it begins."""
    is_subvolume = stat.S_ISDIR(found.mode) and found.identity[0] != directory.identity[0]
    if found.mount == directory.mount and not is_subvolume:
        return directory.key[0]
    digest = hashlib.blake2b(b"%d %d %s" % (directory.key[0], directory.key[1], name), digest_size=7).digest()
    return int.from_bytes(digest, "big")


def _is_foreign(directory: Handle, found: Statx) -> bool:
    """A node's kernel treats such a file as owned by the user, so it cannot apply the fs.protected_* settings."""
    if found.uid == os.geteuid() or stat.S_ISDIR(found.mode):
        return False
    around = os.fstat(directory.fd)
    return around.st_mode & _SHARED == _SHARED and around.st_uid != found.uid
