"""Corrects the names under which CRIU would restore deleted files.

A file that has lost one name and kept another is restored by that other name.  CRIU would use a link of its own, which
is not on the other node, and which it leaves behind after a rollback.

A file without any name travels in the image, and CRIU makes it again where it was.  An ordinary user cannot do that for
a file of the system that an update has replaced, so it is made in the pod's own /run.
"""

from __future__ import annotations

import os
import stat

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import FileEntry, Ghost, RegularFile, Remap
from omcore.capture.kinds.memory import nameless


def correct(images: int, pids: list[int], links: dict[str, str], rootless: bool) -> None:
    """Fix deleted files' names in the images; `links` maps faked links to real names.  Raises OSError or ValueError."""
    if not (remaps := image_entries.read(images, Remap)):
        return
    files = {file.id: file for file in image_entries.read(images, FileEntry)}
    kept = []
    ghosts: dict[int, list[RegularFile]] = {}
    for remap in remaps:
        original = files[remap.file_id].regular
        if remap.kind == Remap.LINKED:
            link = files[remap.stand_in].regular.path
            if name := links.get(link) or _instead_of(link, original.path, pids):
                original.name = os.fsencode(name)
                del files[remap.stand_in]
                continue
        elif remap.kind == Remap.GHOST and rootless:
            ghosts.setdefault(remap.stand_in, []).append(original)
        kept.append(remap)
    for number, opened in ghosts.items():
        if _make_ours(images, Ghost.IMAGE.format(number)) and not all(_can_make(file.path) for file in opened):
            for file in opened:
                file.name = b"/run/" + os.path.basename(file.name)
    image_entries.write(images, Remap, kept)
    image_entries.write(images, FileEntry, files.values())


def _instead_of(link: str, lost: str, pids: list[int]) -> str:
    """Return another name for a file that CRIU has really linked, and remove CRIU's link; "" if none is found."""
    if nameless.is_kept_by_nfs(lost):
        return ""
    name = nameless.name_of(os.stat(link), os.path.dirname(link), pids)
    if name:
        os.unlink(link)
    return name


def _can_make(path: str) -> bool:
    place = os.path.dirname(path)
    while not os.path.isdir(place):
        place = os.path.dirname(place)
    return os.access(place, os.W_OK | os.X_OK, effective_ids=True)


def _make_ours(images: int, name: str) -> bool:
    """Give a saved regular file to the pod's user, the only one who can own files there; False for other kinds."""
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "rb") as old:
        header = old.read(image_entries.HEADER_BYTES)
        about = image_entries.read_next(old, Ghost) or Ghost()
        if not stat.S_ISREG(about.mode):
            return False
        about.uid, about.gid = os.getuid(), os.getgid()
        if about.is_changed:
            os.unlink(name, dir_fd=images)
            criu_images.write(images, name, header + image_entries.framed(about))
            with open(os.open(name, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "ab") as new:
                while data := old.read(1 << 20):
                    new.write(data)
    return True
