"""Restores files that have no name without giving them one: deleted files, and those made with O_TMPFILE.

CRIU makes a file with a name and deletes that.  Other programs see the name meanwhile, and linkat() can never give such
a file another.  So the pod makes it with O_TMPFILE, and CRIU opens it through the descriptor of a stand-in process.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from io import BufferedReader

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import FileEntry, Ghost, GhostChunk, Remap, Timeval
from omcore.capture.kinds.descriptors.deleted_files import NEW_NAME
from omcore.host.linux import procfs

_BEFORE = "before-{}"  # an image as it came, for another restore from the same images
_MOST = 256  # the pod has all of them open at once; CRIU restores the others in its own way


def prepare(images: int, hold: Callable[[list[int]], int]) -> None:
    """Recreate such files before the restore.  `hold` starts a process that keeps them open, and returns its PID.

    Raises OSError, ValueError or KeyError.
    """
    if _BEFORE.format(Remap.IMAGE) in os.listdir(images):
        for name in (FileEntry.IMAGE, Remap.IMAGE):
            criu_images.write(images, name, criu_images.read(images, _BEFORE.format(name)))
    remaps = image_entries.read(images, Remap)
    ghosts = [remap for remap in remaps if remap.kind == Remap.GHOST]
    if not ghosts:
        return
    files = {file.id: file for file in image_entries.read(images, FileEntry)}
    made: dict[int, int] = {}  # by the number of the saved file
    try:
        for remap in ghosts:
            place, name = os.path.split(files[remap.file_id].regular.path)
            unnamed = name.startswith("#") and name[1:].isdigit()  # the kernel's name for such a file
            is_renamed = name.startswith(NEW_NAME) and not (files[remap.file_id].regular.mode or 0) & stat.S_IXUSR
            wanted = (unnamed or is_renamed) and remap.stand_in not in made and len(made) < _MOST
            if wanted and (fd := _make(images, remap.stand_in, place)) >= 0:
                made[remap.stand_in] = fd
        if not made:
            return
        holder = hold(list(made.values()))
    finally:
        for fd in made.values():
            os.close(fd)
    left = []
    for remap in remaps:
        if remap.kind == Remap.GHOST and remap.stand_in in made:
            file = files[remap.file_id].regular
            file.name = b"/proc/%d/fd/%d" % (holder, made[remap.stand_in])
            file.flags &= ~os.O_NOFOLLOW
        else:
            left.append(remap)
    for name in (FileEntry.IMAGE, Remap.IMAGE):
        criu_images.write(images, _BEFORE.format(name), criu_images.read(images, name))
    image_entries.write(images, FileEntry, files.values())
    image_entries.write(images, Remap, left)


def _make(images: int, number: int, place: str) -> int:
    """Recreate a saved file and return its descriptor; -1 on failure, which leaves the file to CRIU."""
    fd = -1
    try:
        fd = os.open(place, os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600)
        saved = os.open(Ghost.IMAGE.format(number), os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)
        with open(saved, "rb") as ghost:
            ghost.seek(image_entries.HEADER_BYTES)
            _fill(fd, ghost)
        if _is_on_fuse(fd):
            return os.dup(fd)  # home keeps a file without a name only while it is open
        return os.open(f"/proc/self/fd/{fd}", os.O_PATH | os.O_CLOEXEC)  # a writer would hinder leases and execve()
    except OSError, ValueError, LookupError, OverflowError:
        return -1
    finally:
        if fd >= 0:
            os.close(fd)


def _is_on_fuse(fd: int) -> bool:
    device = os.fstat(fd).st_dev  # before Linux 5.14 the undumpable shim cannot read its own fdinfo
    return (mount := procfs.mount_of(device, procfs.mounts())) is not None and mount.kind == "fuse"


def _fill(fd: int, ghost: BufferedReader) -> None:
    about = image_entries.read_next(ghost, Ghost)
    if about is None or not stat.S_ISREG(about.mode):
        raise ValueError("an unnamed file in the image is not a regular file")
    if about.is_in_chunks:
        os.ftruncate(fd, about.size)
        while chunk := image_entries.read_next(ghost, GhostChunk):
            _copy(ghost, fd, chunk.offset, chunk.length)
    else:
        _copy(ghost, fd, 0, os.fstat(ghost.fileno()).st_size - ghost.tell())
    if (now := os.fstat(fd)).st_uid != about.uid or now.st_gid != about.gid:
        os.fchown(fd, about.uid, about.gid)
    os.fchmod(fd, stat.S_IMODE(about.mode))
    if about.written_at is not None:
        os.utime(fd, ns=(_nanoseconds(about.read_at), _nanoseconds(about.written_at)))


def _nanoseconds(moment: Timeval) -> int:
    return moment.seconds * 10**9 + moment.microseconds * 1000


def _copy(ghost: BufferedReader, fd: int, offset: int, length: int) -> None:
    at, end = ghost.tell(), ghost.tell() + length
    os.lseek(fd, offset, os.SEEK_SET)
    while at < end:
        if not (count := os.sendfile(fd, ghost.fileno(), at, end - at)):
            raise ValueError("an unnamed file in the image is cut off")
        at += count
    ghost.seek(end)
