"""Stand-ins for the files of a job that runs on while its checkpoint is rehearsed.

A restore opens the job's files for writing, joins its named pipes, binds its sockets, and makes its deleted files again
under their old names.  So the rehearsal's images name empty files in the pod's own /run instead.  Only programs,
libraries and directories stay the real ones, and those are only read.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection

from omcore.capture import criu_images
from omcore.capture.temp_files.home_search import RUN, place_of

PLACE = "/run/omview/stand-ins"
_FILES, _REMAPS = "files.img", "remap-fpath.img"
_IS_REGULAR, _AS_REGULAR = b"\x08\x01", 3  # how such a file_entry begins in CRIU's images/fdinfo.proto, and its field
_ID, _FLAGS, _NAME, _SIZE, _MODE, _BUILD_ID = 1, 2, 6, 8, 10, 11  # of the reg_file_entry in it
_SOCKET_NAME, _SOCKET_DIRECTORY = 11, 14  # of unix_sk_entry
_ORIGINAL, _KIND, _LINKED = 1, 3, 0  # of remap_file_path_entry

Entry = dict[int, int | bytes]


def put_in(images: int, apart: Collection[str], inherited: Collection[str]) -> None:
    """Make the stand-ins, and have the images name them; raises OSError, ValueError or LookupError.

    `apart`: the scratch directories that are private to the pod.  `inherited`: the files that CRIU is handed instead.
    """

    def is_shared(path: str) -> bool:
        of_kernel = f"{path}/".startswith(("/proc/", "/sys/"))
        return path.startswith("/") and not (of_kernel or place_of(path) in (*apart, RUN))

    os.makedirs(PLACE, 0o755, exist_ok=True)
    deleted, entries = _deleted(images), criu_images.entries(images, _FILES)
    files = {entry: _regular(entry) for entry in entries if entry.startswith(_IS_REGULAR)}
    shared = [file for file in files.values() if is_shared(_path(file)) and _path(file)[1:] not in inherited]
    replaced = {_path(file) for file in shared if not _stays_real(file, file[_ID] in deleted)}
    for file in shared:
        if (path := _path(file)) in replaced:
            os.makedirs(os.path.dirname(_below(path)), 0o755, exist_ok=True)
            if file[_ID] not in deleted:
                _make(file)

    def changed(entry: bytes) -> bytes:
        if entry in files:
            return _with_stand_in(entry) if _path(files[entry]) in replaced else entry
        sock = criu_images.unix_socket(entry)
        return _with_private_name(entry) if is_shared(_socket_path(sock)) else entry

    criu_images.write_entries(images, _FILES, [changed(entry) for entry in entries])
    relay = criu_images.read_relay(images)
    for key in ("socket_names", "socket_times"):
        relay[key] = {path: number for path, number in relay[key].items() if not is_shared(path)}
    criu_images.write_relay(images, relay)


def explain(fact: str, after: str, file: str) -> bool:
    """Return whether a fact of the copy differs only because of a stand-in.  `file` is what the fact is about."""
    of_stand_in = after.startswith(PLACE) or (file.startswith(PLACE) and fact not in ("existence", "position"))
    return of_stand_in or (fact == "address" and os.path.isdir(PLACE))


def _deleted(images: int) -> set[int | bytes]:
    """Return the ids of the files that CRIU makes itself."""
    remaps = [dict(one) for one in criu_images.messages(images, _REMAPS)] if _REMAPS in os.listdir(images) else []
    if any(one.get(_KIND, _LINKED) == _LINKED for one in remaps):
        raise ValueError("it has a deleted file open that its file system keeps under another name")
    return {one[_ORIGINAL] for one in remaps}


def _regular(entry: bytes) -> Entry:
    return dict(criu_images.fields(dict(criu_images.fields(entry))[_AS_REGULAR]))


def _path(file: Entry) -> str:
    return os.fsdecode(bytes(file[_NAME]))


def _below(path: str) -> str:
    if not os.path.normpath(below := PLACE + path).startswith(PLACE + "/"):
        raise ValueError(f"no stand-in can have the name {path!a}")
    return below


def _stays_real(file: Entry, is_deleted: bool) -> bool:
    mode = int(file.get(_MODE, stat.S_IFREG))
    if stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        return True
    is_code = _BUILD_ID in file and int(file[_FLAGS]) & os.O_ACCMODE == os.O_RDONLY
    return (is_code or stat.S_ISDIR(mode)) and not is_deleted and os.path.exists(_path(file))


def _make(file: Entry) -> None:
    mode, path = int(file.get(_MODE, stat.S_IFREG)), _path(file)
    own = _below(path)
    if stat.S_ISDIR(mode):
        os.makedirs(own, exist_ok=True)
    elif not os.path.lexists(own):
        os.mknod(own, stat.S_IFMT(mode) | 0o600)
    if stat.S_ISREG(mode) and _SIZE in file:
        os.truncate(own, int(file[_SIZE]))
    elif stat.S_ISREG(mode) and not os.path.getsize(own) and os.path.isfile(path):
        os.truncate(own, os.path.getsize(path))  # it may be mapped
    os.chmod(own, stat.S_IMODE(mode))


def _with_stand_in(entry: bytes) -> bytes:
    def changed(field: int, value: int | bytes) -> int | bytes:
        if field == _FLAGS:
            return int(value) & ~os.O_DIRECT  # which an older tmpfs refuses
        return os.fsencode(PLACE) + bytes(value) if field == _NAME else value

    def in_file(file: int | bytes) -> bytes:
        kept = (one for one in criu_images.fields(file) if one[0] != _BUILD_ID)
        return criu_images.message((field, changed(field, value)) for field, value in kept)

    found = criu_images.fields(entry)
    return criu_images.message((field, in_file(value) if field == _AS_REGULAR else value) for field, value in found)


def _socket_path(sock: Entry) -> str:
    """Return the path of a unix socket; "" if it has none."""
    name = bytes(sock.get(_SOCKET_NAME, b"")).partition(b"\0")[0]
    return os.fsdecode(os.path.join(bytes(sock.get(_SOCKET_DIRECTORY, b"/")), name)) if name else ""


def _with_private_name(entry: bytes) -> bytes:
    """Bind a socket relative to a private directory, because a longer name might not fit."""
    sock = criu_images.unix_socket(entry)
    os.makedirs(os.path.dirname(_below(_socket_path(sock))), 0o755, exist_ok=True)
    name = bytes(sock[_SOCKET_NAME])
    directory = b"" if name.startswith(b"/") else bytes(sock.get(_SOCKET_DIRECTORY, b""))
    sock |= {_SOCKET_NAME: name.lstrip(b"/"), _SOCKET_DIRECTORY: os.fsencode(PLACE) + directory}
    return criu_images.with_unix_socket(entry, sock.items())
