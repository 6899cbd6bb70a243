"""What each kind of file system guarantees.  An unknown kind guarantees nothing, which costs only speed.

No kind guarantees locks across machines, since mount options decide that.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace


class Guarantees(msgspec.Struct, frozen=True):
    """What may be relied on."""

    one_machine: bool = False  # no other machine can mount it, and close() has no error of a write to report
    events: bool = False  # inotify tells of each change
    change_time: bool = False  # no change can keep the ctime; sshfs and many others show the mtime in its place
    mapped_change_time: bool = False  # the first write through each mapping changes the ctime too
    birth: bool = False  # a time of birth, if there is one, lasts as long as its file
    positions: bool = False  # a position in a listing holds for another descriptor, and after a change


_NOTHING = Guarantees()
_NETWORK = Guarantees(change_time=True, mapped_change_time=True, birth=True)
_DISK = replace(_NETWORK, one_machine=True, events=True, positions=True)
_MEMORY = replace(_DISK, mapped_change_time=False, positions=False)  # tmpfs has lasting positions only since Linux 6.6
_TABLE = {
    "ext2 ext3 ext4 xfs btrfs zfs f2fs bcachefs squashfs erofs": _DISK,
    "tmpfs ramfs rootfs": _MEMORY,
    "overlay": replace(_DISK, birth=False, positions=False),  # the first change copies a file and all above it
    "vfat exfat ntfs3": Guarantees(one_machine=True, birth=True),
    "nfs nfs4": replace(_NETWORK, positions=True),
    "lustre ceph gpfs beegfs gfs2 ocfs2": _NETWORK,
    "cifs smb3": Guarantees(birth=True),
}
_BY_KIND = {kind: guarantees for kinds, guarantees in _TABLE.items() for kind in kinds.split()}


def guarantees_of(kind: str) -> Guarantees:
    """Return the guarantees of a type as the mount table names it."""
    return _BY_KIND.get(kind, _NOTHING)
