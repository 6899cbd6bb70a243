"""Removes the pod's AppArmor profile or SELinux context from the images.

A job inherits that label from its engine; on Ubuntu it is the profile that allows user namespaces.  CRIU would ask for
the same label at the destination, which may not know it.  Without one, a thread gets the label of its new pod.  A
program that has a profile of its own keeps it.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images

_LABEL = 15  # of creds_entry in CRIU's images/creds.proto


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
    saved = criu_images.message([(_LABEL, label)])
    for name in os.listdir(images):
        if name.startswith("core-") and saved in criu_images.read(images, name):
            criu_images.rewrite_credentials(
                images, name, lambda found: [one for one in found if one != (_LABEL, label)]
            )
