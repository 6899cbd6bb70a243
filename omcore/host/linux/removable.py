"""The one place below /run that holds users' files.  It belongs to the node, like /mnt, and not to a pod's own /run."""

DISKS = "/run/media"
"""Where Fedora, Arch and openSUSE mount removable disks."""


def is_on_disks(path: str) -> bool:
    """Return whether a path is `DISKS` or below it."""
    return f"{path}/".startswith(f"{DISKS}/")
