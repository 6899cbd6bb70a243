"""Corrects the images of two kinds of unix connections that CRIU could not restore.

One waits to be accepted by a process that was saved after the caller.  CRIU looks for the listener only among the
sockets that it has read before the caller's, so listeners come first.

The other has lost both its peer and the file of its name.  CRIU would wait for ever for that file, so the name is
removed from the image.
"""

from __future__ import annotations

from omcore.capture import image_entries
from omcore.capture.criu_fields import UNIX_SOCKET, FileEntry, UnixSocket

_CONNECTED, _LISTENS, _DATAGRAMS = 1, 10, 2


def fix_images(images: int) -> None:
    """Sort unix listeners first in the images, and drop lost socket names; raises OSError or ValueError."""
    with image_entries.editing(images, FileEntry) as files:
        files.sort(key=lambda file: not (file.kind == UNIX_SOCKET and file.unix_socket.state == _LISTENS))
        for sock in (file.unix_socket for file in files if file.kind == UNIX_SOCKET):
            if _has_lost_name(sock):
                sock.name = b""
                sock.file_rights = sock.directory = sock.is_deleted = None


def _has_lost_name(sock: UnixSocket) -> bool:
    return bool(sock.is_deleted) and not sock.peer and sock.state == _CONNECTED and sock.type != _DATAGRAMS
