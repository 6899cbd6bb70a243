"""Images for a rehearsal: a restore that is only compared with the original, and then thrown away.

A job with file locks, and a part, must end at the source before the destination can restore them.  A difference found
there could not be rolled back.  So the source first restores the images itself, while the original still exists.  The
rehearsal leaves out what the two copies cannot have at once: the locks, and the bytes in named pipes.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import LockEntry
from omcore.capture.kinds.descriptors import home_locks, nfs_links

_PLACE = "rehearsal"
_LEFT_OUT = (LockEntry.IMAGE, home_locks.IMAGE, "fifo-data.img")
_ONLY_READ = ("pages-", "ghost-file-")  # the others may be rewritten, while the originals are being sent


def lay_out(images: int) -> int:
    """Make the rehearsal's images in a directory below the real ones, and open it; raises OSError or ValueError."""
    names = [name for name in os.listdir(images) if name.endswith(".img")]
    if nfs_links.has_other_links(images):
        raise ValueError("a restore would remove the link that CRIU has made for a deleted file")
    locks = image_entries.read(images, LockEntry)
    if criu_images.read_relay(images).get("leases") or any(lock.style == LockEntry.LEASE for lock in locks):
        raise ValueError("opening its files would break the original's lease")
    os.mkdir(_PLACE, 0o770, dir_fd=images)
    place = os.open(_PLACE, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)
    try:
        for name in names:
            if name.startswith(_ONLY_READ) or os.stat(name, dir_fd=images).st_size > criu_images.MAX_RELAY:
                os.link(name, name, src_dir_fd=images, dst_dir_fd=place, follow_symlinks=False)
            else:
                data = criu_images.read(images, name)
                criu_images.write(place, name, data[: image_entries.HEADER_BYTES] if name in _LEFT_OUT else data)
        nfs_links.rename_in_images(place)  # a restore uses its links up, and the real one needs them
    except OSError, ValueError:
        remove(place)
        os.close(place)
        raise
    return place


def remove(place: int) -> None:
    """Delete the directory that `lay_out` has made; the descriptor stays open."""
    try:
        for name in os.listdir(place):
            os.unlink(name, dir_fd=place)
        os.rmdir(f"../{_PLACE}", dir_fd=place)
    except OSError:
        return  # the move was rolled back meanwhile, and its images are being deleted
