"""Carries a named pipe whose readers wait for the first writer, and the size of a pipe without readers.

CRIU opens each named pipe for writing while it restores it, and the readers then see that a writer has hung up.  So the
next pod edits the images to make CRIU open such a pipe like a regular file: for reading only.
"""

from __future__ import annotations

import fcntl
import os
import select
import stat

from omcore.capture import image_entries
from omcore.capture.criu_fields import FIFO, NO_POSITION, REGULAR, Descriptor, FileEntry
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.open_files import Duplicate, borrow_each
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs
from omcore.host.linux.polling import events

_USUAL_SIZE = 16 * os.sysconf("SC_PAGE_SIZE")


class PipeEnd(FileRow):
    """An end of a pipe that has no peer."""

    blocks: Unsigned
    size: Unsigned


READERS, WRITERS = RelayEntry("readers", list[PipeEnd]), RelayEntry("writers", list[PipeEnd])


class PipeEnds(StateKind):
    """Carries the pipe ends that have no peer: readers that await their first writer, and writers without a reader."""

    def __init__(self) -> None:
        self._ends: list[PipeEnd] = []

    def save(self, tree: ProcessTree) -> None:
        """Save the blocking mode and pipe size of each pipe end that has no peer."""
        READERS.write(tree.saved, look(tree.images, tree.living))
        WRITERS.write(tree.saved, without_reader(tree.living))

    def load(self, tree: ProcessTree) -> None:
        """Load the saved read ends and write ends from relay.img."""
        self._ends = READERS.read(tree.saved) + WRITERS.read(tree.saved)

    def give(self, tree: ProcessTree) -> None:
        """Restore blocking modes and pipe sizes."""
        give(self._ends)


def look(images: int, pids: list[int]) -> list[PipeEnd]:
    """Return the readers of each named pipe of these stopped processes that is empty and has not had a writer."""
    if not any(file.kind == FIFO for file in image_entries.read(images, FileEntry)):
        return []
    pipes: dict[tuple[int, int], list[PipeEnd | None]] = {}
    for pid, fd, target in procfs.descriptors(pids):
        if not target.startswith("/") or target.startswith("/proc/"):  # stat() may fail there for an ended process
            continue
        if stat.S_ISFIFO((about := os.stat(f"/proc/{pid}/fd/{fd}")).st_mode):
            pipes.setdefault((about.st_dev, about.st_ino), []).append(_waiting(pid, fd))
    return [reader for readers in pipes.values() if all(readers) for reader in readers if reader]


def without_reader(pids: list[int]) -> list[PipeEnd]:
    """Return the resized pipes without a reader; CRIU saves a size only through a reader."""
    pipes = {link: (pid, fd) for pid, fd, link in procfs.descriptors(pids) if link.startswith("pipe:")}
    rows = []
    for (pid, fd), file in borrow_each(pipes.values()):
        size = fcntl.fcntl(file, fcntl.F_GETPIPE_SZ)
        if size != _USUAL_SIZE and events(file) & select.POLLERR:
            rows.append(PipeEnd(pid, fd, int(os.get_blocking(file)), size))
    return rows


def _waiting(pid: int, fd: int) -> PipeEnd | None:
    with Duplicate(pid, fd) as file:
        if file < 0:
            return None
        flags = fcntl.fcntl(file, fcntl.F_GETFL)
        if flags & (os.O_ACCMODE | os.O_PATH) != os.O_RDONLY or events(file, select.POLLIN):
            return None
        return PipeEnd(pid, fd, int(not flags & os.O_NONBLOCK), fcntl.fcntl(file, fcntl.F_GETPIPE_SZ))


def prepare(images: int, readers: list[PipeEnd]) -> None:
    """Edit the images so that CRIU opens these named pipes read-only; raises OSError, ValueError or KeyError."""
    if not readers:
        return
    places: dict[int, set[int]] = {}
    for reader in readers:
        places.setdefault(image_entries.descriptor_table(images, reader.pid), set()).add(reader.fd)
    with image_entries.editing(images, FileEntry) as files:
        by_id = {file.id: file for file in files}
        path_ids = {}  # by the ID of the pipe
        for table, numbers in places.items():
            with image_entries.editing(images, Descriptor, table) as descriptors:
                for descriptor in (one for one in descriptors if one.fd in numbers and one.kind == FIFO):
                    path_id = path_ids[descriptor.file_id] = by_id[descriptor.file_id].fifo.path_id
                    descriptor.file_id = path_id
                    descriptor.kind = REGULAR
        for path_id in path_ids.values():
            by_id[path_id].regular.flags |= os.O_NONBLOCK
            by_id[path_id].regular.position = NO_POSITION
        files[:] = [file for file in files if file.id not in path_ids]


def give(ends: list[PipeEnd]) -> None:
    """Restore the blocking mode and size of the restored job's pipes; raises OSError."""
    for end in ends:
        with Duplicate(end.pid, end.fd) as file:
            if not stat.S_ISFIFO(os.fstat(file).st_mode):
                continue  # a worker's calls on it are forwarded, and the pipe itself has stayed in the job
            os.set_blocking(file, bool(end.blocks))
            if fcntl.fcntl(file, fcntl.F_GETPIPE_SZ) != end.size:
                fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, min(end.size, 1 << 30))
