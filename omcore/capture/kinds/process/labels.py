"""Removes the pod's AppArmor profile or SELinux context from the images.

A job inherits that label from its engine; on Ubuntu it is the profile that allows user namespaces.  CRIU would ask for
the same label at the destination, which may not know it.  Without one, a thread gets the label of its new pod.  A
program that has a profile of its own keeps it.
"""

from __future__ import annotations

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core, Credentials


def own() -> bytes:
    """Return this process's security label as CRIU writes it; empty without one."""
    try:
        with open("/proc/self/attr/current", "rb") as file:
            return file.read().rstrip(b"\0\n").partition(b" ")[0]
    except OSError:
        return b""


def drop(images: int, label: bytes) -> None:
    """Remove this security label from all threads of an image that have it."""
    if not label:
        return
    for thread in image_entries.cores_with(images, Credentials(label=label).encode()):
        with image_entries.editing(images, Core, thread) as (core,):
            if core.thread.credentials.label == label:
                core.thread.credentials.label = None
