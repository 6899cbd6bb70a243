"""Carries a file made with O_TMPFILE so that linkat() can still give it a name.

CRIU makes a file with a name and deletes that, and the kernel never links such a file again.  So the pod makes the file
as the program did, and CRIU opens it through the descriptor of a stand-in process.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from io import BufferedReader

from omcore.capture import criu_images

_FILES, _REMAPS = "files.img", "remap-fpath.img"
_BEFORE = "before-{}"  # an image as it came, for another restore from the same images
_ORIGINAL, _REMAP, _KIND, _GHOST = 1, 2, 3, 1  # in CRIU's images/remap-file-path.proto
_ID, _AS_REGULAR, _FLAGS, _NAME = 2, 3, 2, 6  # fields of file_entry, and of the reg_file_entry in it
_UID, _GID, _MODE, _READ, _WRITTEN, _IN_CHUNKS, _SIZE = 1, 2, 3, 7, 8, 9, 10  # of ghost_file_entry
_LENGTH, _OFFSET = 1, 2  # of ghost_chunk_entry
_HEADER = 8  # two magic numbers
_MOST = 256  # the pod has all of them open at once; CRIU restores the others in its own way


def prepare(images: int, hold: Callable[[list[int]], int]) -> None:
    """Recreate O_TMPFILE files before the restore.  `hold` starts a process that keeps them open, and returns its PID.

    Raises OSError, ValueError or KeyError.
    """
    names = os.listdir(images)
    if _REMAPS not in names:
        return
    if _BEFORE.format(_REMAPS) in names:
        for name in (_FILES, _REMAPS):
            criu_images.write(images, name, criu_images.read(images, _BEFORE.format(name)))
    remaps = [dict(entry) for entry in criu_images.messages(images, _REMAPS)]
    if not any(remap.get(_KIND) == _GHOST for remap in remaps):
        return
    files = {entry[_ID]: entry for entry in map(dict, criu_images.messages(images, _FILES))}
    made: dict[int | bytes, int] = {}  # by the number of the saved file
    try:
        for remap in (remap for remap in remaps if remap.get(_KIND) == _GHOST):
            path = os.fsdecode(bytes(dict(criu_images.fields(files[remap[_ORIGINAL]][_AS_REGULAR]))[_NAME]))
            place, name = os.path.split(path)
            unnamed = name.startswith("#") and name[1:].isdigit()  # the kernel's name for such a file
            wanted = unnamed and remap[_REMAP] not in made and len(made) < _MOST
            if wanted and (fd := _make(images, int(remap[_REMAP]), place)) >= 0:
                made[remap[_REMAP]] = fd
        if not made:
            return
        holder = hold(list(made.values()))
    finally:
        for fd in made.values():
            os.close(fd)
    ours = [remap for remap in remaps if remap.get(_KIND) == _GHOST and remap[_REMAP] in made]
    for remap in ours:
        file = files[remap[_ORIGINAL]]
        found = criu_images.fields(file[_AS_REGULAR])
        changed: dict[int, int | bytes] = {
            _NAME: b"/proc/%d/fd/%d" % (holder, made[remap[_REMAP]]),
            _FLAGS: int(dict(found)[_FLAGS]) & ~os.O_NOFOLLOW,
        }
        file[_AS_REGULAR] = criu_images.message((field, changed.get(field, value)) for field, value in found)
    for name, entries in ((_FILES, files.values()), (_REMAPS, [remap for remap in remaps if remap not in ours])):
        criu_images.write(images, _BEFORE.format(name), criu_images.read(images, name))
        criu_images.write_entries(images, name, [criu_images.message(entry.items()) for entry in entries])


def _make(images: int, number: int, place: str) -> int:
    """Recreate a saved O_TMPFILE file and return its descriptor; -1 on failure, which leaves the file to CRIU."""
    fd = -1
    try:
        fd = os.open(place, os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600)
        saved = os.open(f"ghost-file-{number:x}.img", os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)
        with open(saved, "rb") as ghost:
            ghost.seek(_HEADER)
            _fill(fd, ghost)
        return os.open(f"/proc/self/fd/{fd}", os.O_PATH | os.O_CLOEXEC)  # a writer would hinder leases and execve()
    except (OSError, ValueError, LookupError, OverflowError):
        return -1
    finally:
        if fd >= 0:
            os.close(fd)


def _fill(fd: int, ghost: BufferedReader) -> None:
    about = _next(ghost)
    if not stat.S_ISREG(int(about[_MODE])):
        raise ValueError("an unnamed file in the image is not a regular file")
    if about.get(_IN_CHUNKS):
        os.ftruncate(fd, int(about[_SIZE]))
        while chunk := _next(ghost):
            _copy(ghost, fd, int(chunk[_OFFSET]), int(chunk[_LENGTH]))
    else:
        _copy(ghost, fd, 0, os.fstat(ghost.fileno()).st_size - ghost.tell())
    if (now := os.fstat(fd)).st_uid != about[_UID] or now.st_gid != about[_GID]:
        os.fchown(fd, int(about[_UID]), int(about[_GID]))
    os.fchmod(fd, stat.S_IMODE(int(about[_MODE])))
    if _WRITTEN in about:
        read, written = (dict(criu_images.fields(about[field])) for field in (_READ, _WRITTEN))
        os.utime(fd, ns=(_nanoseconds(read), _nanoseconds(written)))


def _nanoseconds(timeval: dict[int, int | bytes]) -> int:
    return int(timeval[1]) * 10**9 + int(timeval[2]) * 1000


def _next(ghost: BufferedReader) -> dict[int, int | bytes]:
    return dict(criu_images.fields(ghost.read(min(int.from_bytes(ghost.read(4), "little"), 1 << 16))))


def _copy(ghost: BufferedReader, fd: int, offset: int, length: int) -> None:
    at, end = ghost.tell(), ghost.tell() + length
    os.lseek(fd, offset, os.SEEK_SET)
    while at < end:
        if not (count := os.sendfile(fd, ghost.fileno(), at, end - at)):
            raise ValueError("an unnamed file in the image is cut off")
        at += count
    ghost.seek(end)
