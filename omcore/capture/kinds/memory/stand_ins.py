"""After a rootless dump, fills in the images of the empty memfds that CRIU got in place of files (`lookups.py`)."""

from __future__ import annotations

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, MemfdInode
from omcore.capture.kind import BadMoment
from omcore.capture.kinds.memory import contents, nameless, page_images
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.capture.kinds.memory.lookups import Lookups
from omcore.host.linux import procfs

_SHMID_BITS = 0xFFFFFFFF


def fill(images: int, mappings: dict[int, list[procfs.Mapping]], lookups: Lookups | None) -> None:
    """Add nameless files' contents to the images; raises OSError, or ValueError if CRIU may have saved one wrongly."""
    files = nameless.find(mappings)
    if not files:
        return
    memory = nameless.memory_device()
    for key, file in files.items():
        if not (lookups and key in lookups.answered) and not _needs_no_help(file, memory):
            raise Unanswered(f"CRIU could not be shown the file of its mapping of {file.path}")
    if not (lookups and lookups.empty):
        return
    in_memory = {memory, *(_spelled(mount.device) for mount in procfs.mounts() if mount.kind in ("tmpfs", "devtmpfs"))}
    inodes = {inode.shmid: inode for inode in image_entries.read(images, MemfdInode)}
    same: dict[int, int] = {}  # by the ID of a stand-in's inode: that of the inode with the contents
    number = page_images.last_number(images)
    with Helpers() as helpers:
        for key, stand_ins in lookups.empty.items():
            file, entries = files[key], [inodes[inode & _SHMID_BITS] for inode in stand_ins]
            # CRIU has saved the file itself if a descriptor of it is on its way through a socket.
            saved = inodes.get(file.inode & _SHMID_BITS) if file.device == memory and not file.system_v else None
            if saved is None:
                saved, number = entries.pop(), number + 1
                with page_images.PageWriter(images, saved.shmid, number) as writer:
                    reading = contents.PageReader(file.device in in_memory, writer.write)
                    reading.read(file, helpers)
                saved.size = reading.size
            same |= {entry.id: saved.id for entry in entries}
    image_entries.write(images, MemfdInode, inodes.values())
    if same:
        with image_entries.editing(images, FileEntry) as opened:
            for memfd in (one.memfd for one in opened if one.memfd):
                memfd.inode_id = same.get(memfd.inode_id, memfd.inode_id)


class Unanswered(BadMoment):
    """The job mapped a file without a path after the shim had decided not to intercept CRIU's file lookups."""


def _needs_no_help(file: nameless.NamelessFile, memory: str) -> bool:
    """Return whether CRIU saves a nameless file correctly unaided, by reading one mapping as anonymous memory."""
    shapes = {(mapping.shared, mapping.offset, mapping.size) for _, mapping in file.mappings}
    whole = len(shapes) == 1 and next(iter(shapes))[:2] == (True, 0)
    return whole and file.device == memory and not file.handle


def _spelled(device: str) -> str:
    """Return a device of mountinfo as /proc/PID/maps spells it."""
    return ":".join(f"{int(part):02x}" for part in device.split(":"))
