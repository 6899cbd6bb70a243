"""Carries a named pipe whose readers wait for the first writer, and the size of a pipe without readers.

CRIU opens each named pipe for writing while it restores it, and the readers then see that a writer has hung up.  So the
next pod edits the images to make CRIU open such a pipe like a regular file: for reading only.
"""

from __future__ import annotations

import fcntl
import os
import select
import stat

from omcore.capture import criu_images
from omcore.capture.kind import Kind, Tree
from omcore.capture.open_files import Duplicate, borrow_each
from omcore.host.linux import procfs
from omcore.host.linux.polling import events

SAVED = 4
Reader = list[int]
"""PID, descriptor, whether it blocks, and the size of the pipe."""
_USUAL_SIZE = 16 * os.sysconf("SC_PAGE_SIZE")
_FILES = "files.img"
_REGULAR, _FIFO = 1, 3  # fd_types in CRIU's images/fdinfo.proto
_KIND, _ID, _AS_REGULAR, _AS_FIFO = 1, 2, 3, 17  # fields of file_entry
_PATH_ID = 3  # of fifo_entry
_FLAGS, _POSITION, _NO_POSITION = 2, 3, 2**64 - 1  # of reg_file_entry
_FD_ID, _FD_KIND, _FD_NUMBER = 1, 3, 4  # of fdinfo_entry


class PipeEnds(Kind):
    """Carries the pipe ends that have no peer: readers that await their first writer, and writers without a reader."""

    def __init__(self) -> None:
        self._ends: list[Reader] = []

    def save(self, tree: Tree) -> None:
        """Save the blocking mode and pipe size of each pipe end that has no peer."""
        tree.saved.update(readers=look(tree.images, tree.living), writers=without_reader(tree.living))

    def load(self, tree: Tree) -> None:
        """Load the saved read ends and write ends from relay.img."""
        self._ends = tree.rows("readers", SAVED) + tree.rows("writers", SAVED)

    def give(self, tree: Tree) -> None:
        """Restore blocking modes and pipe sizes."""
        give(self._ends)


def look(images: int, pids: list[int]) -> list[Reader]:
    """Return the readers of each named pipe of these stopped processes that is empty and has not had a writer."""
    if not any(entry.startswith(bytes((_KIND << 3, _FIFO))) for entry in criu_images.entries(images, _FILES)):
        return []
    pipes: dict[tuple[int, int], list[Reader | None]] = {}
    for pid, fd, target in procfs.descriptors(pids):
        if not target.startswith("/") or target.startswith("/proc/"):  # stat() may fail there for an ended process
            continue
        if stat.S_ISFIFO((about := os.stat(f"/proc/{pid}/fd/{fd}")).st_mode):
            pipes.setdefault((about.st_dev, about.st_ino), []).append(_waiting(pid, fd))
    return [reader for readers in pipes.values() if all(readers) for reader in readers if reader]


def without_reader(pids: list[int]) -> list[Reader]:
    """Return [PID, fd, blocking, size] for resized pipes without a reader; CRIU saves a size only through a reader."""
    pipes = {link: (pid, fd) for pid, fd, link in procfs.descriptors(pids) if link.startswith("pipe:")}
    rows = []
    for (pid, fd), file in borrow_each(pipes.values()):
        size = fcntl.fcntl(file, fcntl.F_GETPIPE_SZ)
        if size != _USUAL_SIZE and events(file) & select.POLLERR:
            rows.append([pid, fd, int(os.get_blocking(file)), size])
    return rows


def _waiting(pid: int, fd: int) -> Reader | None:
    with Duplicate(pid, fd) as file:
        if file < 0:
            return None
        flags = fcntl.fcntl(file, fcntl.F_GETFL)
        if flags & (os.O_ACCMODE | os.O_PATH) != os.O_RDONLY or events(file, select.POLLIN):
            return None
        return [pid, fd, int(not flags & os.O_NONBLOCK), fcntl.fcntl(file, fcntl.F_GETPIPE_SZ)]


def prepare(images: int, readers: list[Reader]) -> None:
    """Edit the images so that CRIU opens these named pipes read-only; raises OSError, ValueError or KeyError."""
    if not readers:
        return
    files = {entry[_ID]: entry for entry in map(dict, criu_images.messages(images, _FILES))}
    places: dict[str, set[int]] = {}
    for pid, fd, _, _ in readers:
        places.setdefault(criu_images.descriptor_table(images, pid), set()).add(fd)
    paths = {}
    for table, numbers in places.items():
        rows = [dict(row) for row in criu_images.messages(images, table)]
        for row in rows:
            if row[_FD_NUMBER] in numbers and row[_FD_KIND] == _FIFO:
                path = paths[row[_FD_ID]] = dict(criu_images.fields(files[row[_FD_ID]][_AS_FIFO]))[_PATH_ID]
                row |= {_FD_ID: path, _FD_KIND: _REGULAR}
        criu_images.write_entries(images, table, [criu_images.message(row.items()) for row in rows])
    for pipe, path in paths.items():
        del files[pipe]
        found = criu_images.fields(files[path][_AS_REGULAR])
        changed = {_FLAGS: int(dict(found)[_FLAGS]) | os.O_NONBLOCK, _POSITION: _NO_POSITION}
        files[path][_AS_REGULAR] = criu_images.message((field, changed.get(field, value)) for field, value in found)
    criu_images.write_entries(images, _FILES, [criu_images.message(entry.items()) for entry in files.values()])


def give(readers: list[Reader]) -> None:
    """Restore the blocking mode and size of the restored job's pipes; raises OSError."""
    for pid, fd, blocks, size in readers:
        with Duplicate(pid, fd) as file:
            if not stat.S_ISFIFO(os.fstat(file).st_mode):
                continue  # a worker's calls on it are forwarded, and the pipe itself has stayed in the job
            os.set_blocking(file, bool(blocks))
            if fcntl.fcntl(file, fcntl.F_GETPIPE_SZ) != size:
                fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, min(size, 1 << 30))
