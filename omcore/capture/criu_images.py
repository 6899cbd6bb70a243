"""Reads and writes the files of an image directory, and relay.img, which has the state that CRIU does not save."""

from __future__ import annotations

import os
import stat
from typing import Any

from omcore.migrations import relay
from omcore.protocol.frames import pack, unpack

RELAY = "relay.img"
RELAY_VERSION = 9
MAX_RELAY = 32 << 20


def write_relay(images: int, state: dict[str, Any]) -> None:
    """Write relay.img, the job's streams and other state that CRIU does not save, into the image directory."""
    write(images, RELAY, pack(state))


def read_relay(images: int) -> dict[str, Any]:
    """Read relay.img of any release, and return its entries in today's form; raises OSError or ValueError."""
    data = read(images, RELAY)
    state = unpack(data)
    if not isinstance(state, dict) or state.get("version") not in range(1, RELAY_VERSION + 1):
        raise ValueError("relay.img is of another version")
    return relay.upgrade(state)


def sum_of_images(images: int) -> int:
    """Return the total size of all image files."""
    with os.scandir(images) as entries:
        return sum(entry.stat(follow_symlinks=False).st_size for entry in entries if entry.name.endswith(".img"))


def log_of(images: int, name: str) -> str:
    """Return the end of a criu log; "" if there is none."""
    try:
        return read(images, name, tail=65536).decode("utf-8", "replace")
    except OSError:
        return ""


def read(images: int, name: str, tail: int = 0) -> bytes:
    """Return a file of the images, or just its last `tail` bytes; raises OSError, or ValueError if it is too large."""
    fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=images)
    with open(fd, "rb") as file:
        size = (about := os.fstat(fd)).st_size
        if not stat.S_ISREG(about.st_mode):
            raise OSError(22, "not a regular file", name)
        if tail:
            file.seek(max(0, size - tail))
        elif size > MAX_RELAY:
            raise ValueError(f"{name} is too large")
        return file.read()


def write(images: int, name: str, data: bytes) -> None:
    """Write a file in the image directory."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC
    with open(os.open(name, flags, 0o600, dir_fd=images), "wb") as file:
        os.fchmod(file.fileno(), 0o640)  # for an engine of root's group without a right to read what is not its own
        file.write(data)
