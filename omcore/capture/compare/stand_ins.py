"""Stand-ins for the files of a job that runs on while its checkpoint is rehearsed.

A restore opens the job's files for writing, joins its named pipes, binds its sockets, and makes its deleted files again
under their old names.  So the rehearsal's images name empty files in the pod's own /run instead.  Only programs,
libraries and directories stay the real ones, and those are only read.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import UNIX_SOCKET, FileEntry, RegularFile, Remap, UnixSocket
from omcore.capture.temp_files.home_search import is_private

PLACE = "/run/omview/stand-ins"


def put_in(images: int, apart: Collection[str], inherited: Collection[str]) -> None:
    """Make the stand-ins, and have the images name them; raises OSError, ValueError or LookupError.

    `apart`: the scratch directories that are private to the pod.  `inherited`: the files that CRIU is handed instead.
    """

    def is_shared(path: str) -> bool:
        of_kernel = f"{path}/".startswith(("/proc/", "/sys/"))
        return path.startswith("/") and not (of_kernel or is_private(path, apart))

    os.makedirs(PLACE, 0o755, exist_ok=True)
    deleted = _deleted(images)
    with image_entries.editing(images, FileEntry) as files:
        regular = image_entries.regular_files(files)
        shared = [file for file in regular if is_shared(file.path) and file.path[1:] not in inherited]
        replaced = {file.path for file in shared if not _stays_real(file, file.id in deleted)}
        for file in (file for file in shared if file.path in replaced):
            os.makedirs(os.path.dirname(_below(file.path)), 0o755, exist_ok=True)
            if file.id not in deleted:
                _make(file)
            file.name = os.fsencode(PLACE) + file.name
            file.flags &= ~os.O_DIRECT  # which an older tmpfs refuses
            file.build_id = ()
        for sock in (file.unix_socket for file in files if file.kind == UNIX_SOCKET):
            if is_shared(sock.path):
                _bind_privately(sock)
    relay = criu_images.read_relay(images)
    for key in ("socket_names", "socket_times"):
        relay[key] = {path: number for path, number in relay[key].items() if not is_shared(path)}
    criu_images.write_relay(images, relay)


def explain(fact: str, after: str, file: str) -> bool:
    """Return whether a fact of the copy differs only because of a stand-in.  `file` is what the fact is about."""
    of_stand_in = after.startswith(PLACE) or (file.startswith(PLACE) and fact not in ("existence", "position"))
    return of_stand_in or (fact == "address" and os.path.isdir(PLACE))


def _deleted(images: int) -> set[int]:
    """Return the ids of the files that CRIU makes itself."""
    remaps = image_entries.read(images, Remap)
    if any(remap.kind == Remap.LINKED for remap in remaps):
        raise ValueError("it has a deleted file open that its file system keeps under another name")
    return {remap.file_id for remap in remaps}


def _below(path: str) -> str:
    if not os.path.normpath(below := PLACE + path).startswith(PLACE + "/"):
        raise ValueError(f"no stand-in can have the name {path!a}")
    return below


def _stays_real(file: RegularFile, is_deleted: bool) -> bool:
    mode = file.mode or stat.S_IFREG
    if stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        return True
    is_code = bool(file.build_id) and file.flags & os.O_ACCMODE == os.O_RDONLY
    return (is_code or stat.S_ISDIR(mode)) and not is_deleted and os.path.exists(file.path)


def _make(file: RegularFile) -> None:
    mode, path = file.mode or stat.S_IFREG, file.path
    own = _below(path)
    if stat.S_ISDIR(mode):
        os.makedirs(own, exist_ok=True)
    elif not os.path.lexists(own):
        os.mknod(own, stat.S_IFMT(mode) | 0o600)
    if stat.S_ISREG(mode) and file.size is not None:
        os.truncate(own, file.size)
    elif stat.S_ISREG(mode) and not os.path.getsize(own) and os.path.isfile(path):
        os.truncate(own, os.path.getsize(path))  # it may be mapped
    os.chmod(own, stat.S_IMODE(mode))


def _bind_privately(sock: UnixSocket) -> None:
    """Bind a socket relative to a private directory, because a longer name might not fit."""
    os.makedirs(os.path.dirname(_below(sock.path)), 0o755, exist_ok=True)
    directory = b"" if sock.name.startswith(b"/") else sock.directory or b""
    sock.name = sock.name.lstrip(b"/")
    sock.directory = os.fsencode(PLACE) + directory
