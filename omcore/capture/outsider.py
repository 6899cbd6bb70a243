"""Converts the images of a part or an adopted process into images that a pod can restore.

Unlike a job, such a tree has session and group leaders outside it, a foreign terminal, and streams that no shim held.
"""

from __future__ import annotations

import fcntl
import os
import struct
import termios

from omcore.capture import image_entries
from omcore.capture.criu_fields import TreeEntry
from omcore.capture.kinds.descriptors import terminal_files
from omcore.capture.pod_terminal import pack_terminal
from omcore.capture.saved_streams import SavedStream, SavedStreams, SavedTerminal
from omcore.host.linux import syscalls

_SHIM_SESSION = 1


def join_pod(images: int, root: int, session: int, group: int, has_terminal: bool = False) -> None:
    """Give the processes of an image the session of a pod's shim, and their root a group of its own.

    `session`, `group`: those of the root when it was saved.  Raises OSError, or ValueError for what is no image.
    Sessions and groups that the tree created are kept, except the session of a root that `has_terminal`: in a pod, the
    controlling terminal belongs to the shim's session.
    """
    joins = session != root or has_terminal
    with image_entries.editing(images, TreeEntry) as processes:
        for process in processes:
            if joins and process.session == session:
                process.session = _SHIM_SESSION
            if process.group == group:
                process.group = root
    terminal_files.free_terminal(images, ended=session if joins else 0)


def streams_at_rest(tty: list[int], names: list[int | str], pty: SavedTerminal | None, shared: bool) -> SavedStreams:
    """Return the stream state for relay.img with empty buffers; buffered data stays behind with the deputy.

    `tty`: the streams that are the terminal.  `names`: CRIU's names of those that pipes replace, otherwise 0.
    `shared`: it shares its input with the programs that stay.
    """
    streams = {
        name: SavedStream(0, b"", at_end=not names[fd]) for fd, name in ((1, "out"), (2, "err")) if fd not in tty
    }
    if tty:
        streams["tty"] = SavedStream(0, b"", at_end=False)
    return SavedStreams(
        tty=list(tty),
        inodes=names,
        capacity=[0, 0, 0],
        streams=streams,
        taken=0,
        queue=b"",
        unread=b"",
        shared=shared,
        eof_at=-1 if 0 in tty or names[0] else 0,
        signals=0,
        pty=pty,
    )


def terminal(pid: int, number: int, key: str, front: int, raw: bool = False) -> SavedTerminal:
    """Return name, settings, size and foreground group of the terminal at a process's descriptor `number`.

    `raw`: turn off output processing, because the original terminal still does it.
    """
    process = os.pidfd_open(pid)
    try:
        fd = syscalls.pidfd_getfd(process, number)  # after `su` its owner may not open the terminal any more
    finally:
        os.close(process)
    try:
        packed = pack_terminal(fd, raw)
        rows, cols = struct.unpack_from("HH", fcntl.ioctl(fd, termios.TIOCGWINSZ, bytes(8)))
    except termios.error as error:
        raise OSError(*error.args) from error
    finally:
        os.close(fd)
    return SavedTerminal(key, packed, rows or 24, cols or 80, front)
