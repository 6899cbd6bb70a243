"""After a rootless dump, fills in the images of the empty memfds that CRIU got in place of files (`lookups.py`)."""

from __future__ import annotations

from omcore.capture import criu_images
from omcore.capture.kind import Passing
from omcore.capture.kinds.memory import contents, nameless, page_images
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.capture.kinds.memory.lookups import Lookups
from omcore.host.linux import procfs

_SIZE, _SHMID, _INODE_ID = 4, 5, 7  # fields of memfd_inode_entry in CRIU's images/memfd.proto
_MEMFD, _ITS_INODE = 20, 5  # of file_entry, and of the memfd_file_entry in it
_SHMID_BITS = 0xFFFFFFFF


def fill(images: int, mappings: dict[int, list[procfs.Mapping]], lookups: Lookups | None, frozen: bool) -> None:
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
    inodes = {entry[_SHMID]: entry for entry in map(dict, criu_images.messages(images, "memfd.img"))}
    same: dict[int | bytes, int | bytes] = {}
    number = page_images.last_number(images)
    with Helpers(frozen) as helpers:
        for key, stand_ins in lookups.empty.items():
            file, entries = files[key], [inodes[inode & _SHMID_BITS] for inode in stand_ins]
            # CRIU has saved the file itself if a descriptor of it is on its way through a socket.
            saved = inodes.get(file.inode & _SHMID_BITS) if file.device == memory and not file.system_v else None
            if saved is None:
                saved, number = entries.pop(), number + 1
                with page_images.Writer(images, int(saved[_SHMID]), number) as writer:
                    reading = contents.Reading(file.device in in_memory, writer.write)
                    reading.read(file, helpers)
                saved[_SIZE] = reading.size
            same |= {entry[_INODE_ID]: saved[_INODE_ID] for entry in entries}
    criu_images.write_entries(images, "memfd.img", [criu_images.message(entry.items()) for entry in inodes.values()])
    if same:
        criu_images.rewrite(
            images, "files.img", lambda field, entry: _joined(entry, same) if field == _MEMFD else entry
        )


class Unanswered(Passing):
    """The job mapped a file without a path after the shim had decided not to intercept CRIU's file lookups."""


def _needs_no_help(file: nameless.NamelessFile, memory: str) -> bool:
    """Return whether CRIU saves a nameless file correctly unaided, by reading one mapping as anonymous memory."""
    shapes = {(mapping.shared, mapping.offset, mapping.size) for _, mapping in file.mappings}
    whole = len(shapes) == 1 and next(iter(shapes))[:2] == (True, 0)
    return whole and file.device == memory and not file.handle


def _joined(entry: int | bytes, same: dict[int | bytes, int | bytes]) -> bytes:
    found = criu_images.fields(entry)
    return criu_images.message((field, same.get(one, one) if field == _ITS_INODE else one) for field, one in found)


def _spelled(device: str) -> str:
    """Return a device of mountinfo as /proc/PID/maps spells it."""
    return ":".join(f"{int(part):02x}" for part in device.split(":"))
