"""Looks after the links by which CRIU carries files that were deleted on NFS while they are open.

NFS keeps such a file as .nfsXXXX.  CRIU gives it a second name, which only a restore removes.  After a checkpoint or a
rollback that name would keep the file's space for ever, and the next dump would fail over it.
"""

from __future__ import annotations

import os

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, Remap
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.kinds.memory.nameless import is_kept_by_nfs


class NfsLinks(StateKind):
    """The hard links to deleted, open NFS files that one dump or restore has created."""

    def __init__(self) -> None:
        self._links: list[bytes] = []

    def fix_images(self, tree: ProcessTree) -> None:
        """Give the hard links that CRIU has made to deleted NFS files names that no other dump uses."""
        self._links = make_unique(tree.images)

    def before_restore(self, tree: ProcessTree) -> None:
        """Recreate the hard links to deleted NFS files that the images name and that no longer exist."""
        self._links = prepare(tree.images)

    def roll_back(self, tree: ProcessTree) -> None:
        """Delete the hard links to deleted NFS files that this dump or restore has created."""
        remove(self._links)

    drop_copy = roll_back


def make_unique(images: int) -> list[bytes]:
    """Give a dump's NFS links unique names and return them; jobs in one directory would otherwise collide."""
    new = rename_in_images(images)
    for link, name in new.items():
        os.rename(link, name)
    return list(new.values())


def rename_in_images(images: int) -> dict[bytes, bytes]:
    """Have the images name links that do not exist yet, and return the new name of each old one."""
    new = {link: link + b"." + os.urandom(6).hex().encode() for link in _links(images)}
    if new:
        with image_entries.editing(images, FileEntry) as files:
            for file in image_entries.regular_files(files):
                file.name = new.get(file.name, file.name)
    return new


def remove(links: list[bytes]) -> None:
    """Delete the NFS links that CRIU created; call when the original resumes."""
    while links:
        try:
            os.unlink(links.pop())
        except OSError:
            continue  # a restore has done it


def prepare(images: int) -> list[bytes]:
    """Recreate missing NFS links before a restore, and return them.  A restart has put their files back."""
    gone = {link: file for link, file in _links(images).items() if not os.path.lexists(link)}
    for link, file in gone.items():
        os.link(file, link)
    return list(gone)


def has_other_links(images: int) -> bool:
    """Return whether CRIU has also linked a file that NFS does not keep; `prepare` cannot make that link again."""
    return len(_all_links(images)) > len(_links(images))


def _links(images: int) -> dict[bytes, bytes]:
    return {link: file for link, file in _all_links(images).items() if is_kept_by_nfs(os.fsdecode(file))}


def _all_links(images: int) -> dict[bytes, bytes]:
    """Map each of CRIU's links to the name by which its file was opened; raises OSError, ValueError or KeyError."""
    remaps = [remap for remap in image_entries.read(images, Remap) if remap.kind == Remap.LINKED]
    if not remaps:
        return {}
    names = {file.id: file.name for file in image_entries.regular_files(image_entries.read(images, FileEntry))}
    return {names[remap.stand_in]: names[remap.file_id] for remap in remaps}
