"""Reads and edits CRIU's image files and relay.img, in which the shim saves the state that CRIU does not."""

from __future__ import annotations

import os
import stat
import struct

from omcore.migrations import relay
from omcore.protocol.frames import pack, unpack

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

RELAY = "relay.img"
RELAY_VERSION = 9
_TTY = "tty-info.img"
MAX_RELAY = 32 << 20
_HEADER = 8  # two magic numbers
_SID, _UID, _GID = 6, 14, 15  # fields of tty_info_entry in CRIU's images/tty.proto
_THREAD, _CREDENTIALS = 5, 10  # of core_entry, and of thread_core_entry in it, in images/core.proto
_TASK, _SUBREAPER = 3, 18  # of core_entry, and of task_core_entry in it
_TABLE = 2  # of task_kobj_ids_entry there
_IS_UNIX, _AS_UNIX = b"\x08\x05", 16  # how a unix socket's file_entry begins in images/fdinfo.proto, and its field
Fields = list[tuple[int, int | bytes]]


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


def rows(value: Any, length: int) -> list[list[int]]:
    """Check that a value from relay.img is a list of rows of `length` unsigned 64-bit numbers; raises ValueError."""
    good = isinstance(value, list) and all(
        isinstance(row, list) and len(row) == length and all(type(one) is int and 0 <= one < 1 << 64 for one in row)
        for row in value
    )
    if not good:
        raise ValueError(f"{RELAY} has a damaged row")
    return value  # type: ignore[no-any-return]


def free_terminal(images: int, ended: int = 0) -> None:
    """Make CRIU restore the job's inherited terminal without a session.

    The session leader is the shim (or a shell), outside the image: CRIU would look for it among the restored tasks
    ("No task found with sid 1").  With session 0 it takes the inherited terminal as it is, and the shim, leader of the
    new pod's session, already has that as its controlling terminal.  The terminals that the job made itself (script,
    tmux) keep their sessions: their leaders are in the image, and get them back.  `ended`: a session that
    is not restored, although its leader may be.
    """
    try:
        found = messages(images, _TTY)
    except FileNotFoundError:
        return
    names = set(os.listdir(images)) - {f"core-{ended}.img"}
    write_entries(images, _TTY, [message(_without_session(entry, names)) for entry in found])


def _without_session(entry: Fields, names: set[str]) -> Fields:
    return [
        (field, 0 if field == _SID and f"core-{value!r}.img" not in names else value)
        for field, value in entry
        if field not in (_UID, _GID)  # it keeps the owner that it has: the old one may not exist here
    ]


def varint(data: bytes | bytearray, at: int) -> tuple[int, int]:
    """Decode the protobuf varint at `at`; returns its value and its end."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at


def number(value: int) -> bytes:
    """Encode a protobuf varint."""
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def fields(data: int | bytes) -> Fields:
    """Decode a protobuf message into varint and bytes fields; raises ValueError for others, or if it is cut off."""
    found: Fields = []
    if isinstance(data, int):
        raise ValueError("images: a number where a message should be")
    at, end = 0, len(data)
    try:
        while at < end:
            tag, value = data[at], data[at + 1]
            if tag | value < 0x80:  # the usual case; a thread's registers are hundreds of fields, read in the freeze
                at += 2
            else:
                tag, at = varint(data, at)
                value, at = varint(data, at)
            if tag & 7 == 2:
                found.append((tag >> 3, data[at : at + value]))
                at += value
            elif tag & 7:
                raise ValueError("images: unexpected field")
            else:
                found.append((tag >> 3, value))
    except IndexError:
        at = end + 1
    if at > end:
        raise ValueError("images: a message is cut off")
    return found


def message(found: Iterable[tuple[int, int | bytes]]) -> bytes:
    """Encode fields as a protobuf message."""
    out = bytearray()
    for field, value in found:
        if isinstance(value, int):
            out += number(field << 3) + number(value)
        else:
            out += number(field << 3 | 2) + number(len(value)) + value
    return bytes(out)


def entries(images: int, name: str) -> list[bytes]:
    """Return the messages of an image file, still encoded; raises OSError, ValueError."""
    data = read(images, name)
    found, at = [], _HEADER
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "little")
        if end > len(data):
            raise ValueError(f"{name} is cut off")
        found.append(data[at + 4 : end])
        at = end
    return found


def write_entries(images: int, name: str, found: Iterable[bytes]) -> None:
    """Replace the messages of an image file."""
    header = read(images, name)[:_HEADER]
    write(images, name, header + b"".join(struct.pack("<I", len(entry)) + entry for entry in found))


def messages(images: int, name: str) -> list[Fields]:
    """Return the fields of all messages of an image file; raises OSError, ValueError."""
    return [fields(entry) for entry in entries(images, name)]


def rewrite(images: int, name: str, change: Callable[[int, int | bytes], int | bytes]) -> None:
    """Change the fields of all messages of an image file."""
    found = messages(images, name)
    write_entries(images, name, [message([(field, change(field, value)) for field, value in one]) for one in found])


def rewrite_credentials(images: int, core: str, change: Callable[[Fields], Fields]) -> None:
    """Change the creds_entry in a thread's core image."""

    def in_core(field: int, value: int | bytes) -> int | bytes:
        if field != _THREAD:
            return value
        return message(
            (one, message(change(fields(data))) if one == _CREDENTIALS else data) for one, data in fields(value)
        )

    rewrite(images, core, in_core)


def task_core(images: int, pid: int) -> bytes:
    """Return the task_core_entry of a saved process; raises OSError, ValueError or KeyError."""
    return bytes(dict(messages(images, f"core-{pid}.img")[0])[_TASK])


def rewrite_task_core(images: int, pid: int, change: Callable[[int, int | bytes], int | bytes]) -> None:
    """Change the fields of the task_core_entry of a saved process."""

    def in_core(field: int, value: int | bytes) -> int | bytes:
        if field != _TASK:
            return value
        return message((one, change(one, data)) for one, data in fields(value))

    rewrite(images, f"core-{pid}.img", in_core)


def is_subreaper(images: int, pid: int) -> bool:
    """Return whether a saved process takes in the orphans of its descendants; raises OSError, ValueError, KeyError."""
    return bool(dict(fields(task_core(images, pid))).get(_SUBREAPER))


def unix_socket(file: bytes) -> dict[int, int | bytes]:
    """Return the fields of the unix_sk_entry in a message of files.img; none for a file of another kind."""
    return dict(fields(dict(fields(file))[_AS_UNIX])) if file.startswith(_IS_UNIX) else {}


def with_unix_socket(file: bytes, sock: Iterable[tuple[int, int | bytes]]) -> bytes:
    """Return a message of files.img with the fields of its unix_sk_entry replaced."""
    return message((field, message(sock) if field == _AS_UNIX else value) for field, value in fields(file))


def descriptor_table(images: int, pid: int) -> str:
    """Return the name of the image that lists a process's descriptors; raises OSError, ValueError or KeyError."""
    return f"fdinfo-{int(dict(next(iter(messages(images, f'ids-{pid}.img')), ()))[_TABLE])}.img"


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
