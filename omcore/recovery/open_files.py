"""Saves the files that a stopped job has open, so that `rollback.py` can make them fit its image again.  Blocking."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Literal

import msgspec

from omcore.checkpoint.file_positions import position
from omcore.checkpoint.findings import read_sockets
from omcore.checkpoint.preflight import fate_of_connections
from omcore.errors import CheckpointFailed
from omcore.files.volumes import identity
from omcore.linux import proc
from omcore.protocol.codec import pack
from omcore.recovery.archive import path_of
from omcore.shim.scratch_files import PLACES, RUN, place_of
from omcore.text import clean, mib
from omcore.types import replace

LIST = "saved-files.img"
COMPANIONS = ("-journal", "-wal", "-shm")
"""SQLite applies these to the database beside them, so they must be of the same moment."""
TAIL_BYTES = 65536
_KERNEL = ("/proc/", "/sys/")
_libc = ctypes.CDLL(None, use_errno=True)

Use = Literal["reads", "appends", "writes", "absent"]


class Saved(msgspec.Struct, frozen=True):
    """One file at the cut."""

    path: str
    use: Use
    size: int = 0
    mode: int = 0
    content: int | None = None  # see `content_of`; None: it was not copied
    tail: bytes = b""  # see `tail_of`
    common: bool = False  # programs outside the job write to it, too


class SavedFiles(msgspec.Struct, frozen=True):
    """What the image `LIST` holds."""

    files: tuple[Saved, ...]
    directories: dict[str, int]  # modes of those in which the job works, if a reboot may delete them
    mounts: frozenset[str] = frozenset()  # on which it works or writes


def content_of(images: Path, number: int) -> Path:
    """Return where the copy of a file lies."""
    return images / f"saved-file-{number}.img"


def tail_of(fd: int, size: int) -> bytes:
    """Return a digest of what is just before `size`: it tells a log that has grown from one that was rotated."""
    return hashlib.sha256(os.pread(fd, min(size, TAIL_BYTES), max(0, size - TAIL_BYTES))).digest()


def copy(source: int, to: int, start: int, end: int) -> None:
    """Copy a range of one file to where the other one stands; raises OSError."""
    while start < end:
        if not (count := os.sendfile(to, source, start, end - start)):
            raise OSError(5, "a file became shorter while it was copied")
        start += count


class Saving(msgspec.Struct, frozen=True):
    """A job whose files are saved."""

    pid: int
    apart: tuple[str, ...]  # places that are in its image
    most_bytes: int
    own_root: bool  # it sees the files of this node, not those of its home


class Found(msgspec.Struct, frozen=True):
    """What it had open at the cut."""

    job: Saving
    saved: list[Saved] = []
    modes: dict[str, int] = {}  # see `SavedFiles.directories`
    read: set[str] = set()  # paths that must stay as they are
    volumes: dict[str, str] = {}  # these two: see `Manifest`
    working: dict[str, str] = {}


def connections(pid: int) -> str:
    """Return what the dump does with TCP; "close" leaves it whole, and only a restarted copy finds it closed."""
    return fate_of_connections(*read_sockets(pid), "close")


def elsewhere(volumes: dict[str, str]) -> str:
    """Return one of these directories that is another one here, or ""."""
    return next((path for path, words in volumes.items() if not words or identity(path) != words), "")


def save(job: Saving, images: int) -> Found:
    """Copy the files while the job stands still; raises OSError or CheckpointFailed."""
    files = OpenFiles(job, path_of(images))
    files.save()
    return files.found


def finish(found: Found, images: int) -> None:
    """While the job runs again: write the list, and wait until the disks have what it wrote, closed files too."""
    job, directories = found.job, (*found.volumes, *found.working)
    common = writers((one.path for one in found.saved if one.use == "appends"), beside=job.pid)
    files = tuple(replace(one, common=one.path in common) for one in found.saved)
    mounts = frozenset(_mount_of(path) for path in directories if job.own_root)
    (path_of(images) / LIST).write_bytes(pack(SavedFiles(files, found.modes, mounts)))
    synced: set[int] = set()
    for directory in directories:
        path = Path(directory if job.own_root else f"/proc/{job.pid}/root{directory}")
        # The job may have removed the directory by now.
        fd = os.open(next(one for one in (path, *path.parents) if os.access(one, os.R_OK)), os.O_DIRECTORY)
        try:
            if (device := os.fstat(fd).st_dev) not in synced and _libc.syncfs(fd):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            synced.add(device)
        finally:
            os.close(fd)


class OpenFiles:
    """Collects the files of one checkpoint."""

    def __init__(self, job: Saving, images: Path) -> None:
        self._pid = job.pid
        self._root = f"/proc/{job.pid}/root"
        self._in_image = (*job.apart, RUN)
        self._images = images
        self._most_bytes = self._room = job.most_bytes
        self.found = Found(job)
        self._saved = self.found.saved

    def save(self) -> None:
        pids = proc.tree(self._pid)
        uses: dict[str, Use] = {}
        for path, use in {one for pid in pids for one in (*_descriptors(pid), *_maps(pid))}:
            if self._counts(path):
                # CRIU insists on the size of a log that is also open for reading; cutting it back sees to that.
                uses[path] = max(use, uses.get(path, use), key=("reads", "appends", "writes").index)
        for path in [path for path, use in uses.items() if use == "writes" and not path.endswith(COMPANIONS)]:
            for other in (path + ending for ending in COMPANIONS):
                uses[other] = "writes" if os.path.isfile(self._root + other) else "absent"
        for path, use in sorted(uses.items(), key=lambda item: item[1] != "writes"):
            self._save(path, use)
        for pid in pids:
            with contextlib.suppress(FileNotFoundError, PermissionError):  # a zombie; a directory that is not ours
                if place_of(path := os.readlink(f"/proc/{pid}/cwd")) not in self._in_image:
                    self._note_directory(self.found.working, path)
                    if place_of(path):
                        self.found.modes[path] = os.stat(self._root + path).st_mode

    def _counts(self, path: str) -> bool:
        outside = path.startswith(_KERNEL) or place_of(path) in self._in_image
        return not outside and os.path.isfile(self._root + path)  # what was deleted is in CRIU's images

    def _save(self, path: str, use: Use) -> None:
        fleeting = place_of(path) in PLACES  # a reboot may empty these
        if use == "absent":
            self._saved.append(Saved(path, use))
            return
        info = os.stat(self._root + path)
        size, content = info.st_size, None
        if use == "writes" and size > self._room:
            text = f"it has more than {mib(self._most_bytes)} open for writing, {mib(size)} in {clean(path, 200)}"
            raise CheckpointFailed(text, "Let it append (>>), or raise checkpoint_files in config.toml.")
        copied = use == "writes" or (fleeting and size <= self._room)
        if use == "reads" and not copied:
            self.found.read.add(path)
            return
        with open(self._root + path, "rb") as file:
            if copied:
                content, self._room = len(self._saved), self._room - size
                with open(content_of(self._images, content), "xb") as to:
                    copy(file.fileno(), to.fileno(), 0, size)
            self._saved.append(Saved(path, use, size, info.st_mode & 0o777, content, tail_of(file.fileno(), size)))
        if not (fleeting and copied):
            self._note_directory(self.found.volumes, os.path.dirname(path))

    def _note_directory(self, known: dict[str, str], path: str) -> None:
        if path not in known:
            known[path] = identity(self._root + path)


def _mount_of(path: str) -> str:
    return next(str(one) for one in (Path(path), *Path(path).parents) if os.path.ismount(one))


def writers(paths: Iterable[str], beside: int = 0) -> dict[str, int]:
    """Return those of the files that a process of this node has open for writing, outside the pod of `beside`."""
    wanted, found = set(paths), {}
    pod = os.readlink(f"/proc/{beside}/ns/pid") if beside and wanted else ""
    for pid in proc.visible_pids() if wanted else ():
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            if os.readlink(f"/proc/{pid}/ns/pid") != pod:
                found.update({path: pid for path, use in _descriptors(pid, wanted) if use != "reads"})
    return found


def _descriptors(pid: int, only: set[str] | None = None) -> Iterator[tuple[str, Use]]:
    if (found := proc.stat(pid)) and found.state == "Z":
        return
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            path = os.readlink(f"/proc/{pid}/fd/{name}")
            if path.startswith("/") and (only is None or path in only) and (at := position(pid, int(name), path)):
                yield path, "reads" if at.reads else "appends" if at.appends else "writes"


def _maps(pid: int) -> Iterator[tuple[str, Use]]:
    for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
        fields = line.split(None, 5)
        if len(fields) == 6 and fields[5].startswith(b"/"):
            writes = fields[1].endswith(b"s") and _may_write(pid, fields[0])
            yield os.fsdecode(fields[5].replace(b"\\012", b"\n")), "writes" if writes else "reads"


def _may_write(pid: int, addresses: bytes) -> bool:
    """The link's mode tells how the file was opened: a map that is read-only now may be written later."""
    start, end = (int(word, 16) for word in addresses.split(b"-"))
    return bool(os.lstat(f"/proc/{pid}/map_files/{start:x}-{end:x}").st_mode & stat.S_IWUSR)
