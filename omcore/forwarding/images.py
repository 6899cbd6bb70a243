"""Makes CRIU restore the server's files in place of what a worker shares with its job."""

from __future__ import annotations

import os

from omcore.capture import criu_images, mapping_images
from omcore.capture.mapping_images import ACCESS, BACKING, OFFSET, PROTECTION, START, STATUS, Entry
from omcore.capture.temp_files.home_search import SEMAPHORES, SERVED
from omcore.forwarding import holdings
from omcore.host.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Container
    from typing import Any

    ImageEntry = dict[int, int | bytes]

# Fields of the messages in CRIU's images/*.proto
_TYPE, _ID, _AS_REGULAR = 1, 2, 3  # file_entry
_FLAGS, _POSITION, _OWNER, _NAME = 2, 3, 5, 6  # reg_file_entry
_FILE, _KIND, _NUMBER = 1, 3, 4  # fdinfo_entry
_REGULAR, _SHARED_FILE = 1, 1 | 1 << 7  # a kind of file, and the status of a mapping
_NO_POSITION = 2**64 - 1  # CRIU then does not seek, which a pipe would refuse
_NOBODY = criu_images.message((field, 0) for field in range(1, 6))  # gets SIGIO
_OF_OPENING = os.O_CREAT | os.O_EXCL | os.O_TRUNC | os.O_NOFOLLOW


def redirect(
    images: int,
    pids: list[int],
    of_descriptor: Callable[[int, int, str, int], int | None],
    of_mapping: Callable[[int, procfs.Mapping], int],
    carried: Container[int | str] = (),
    streams: Container[str] = (),
) -> list[str]:
    """Point forwarded files at the FUSE server in the images; return the working directories that it must serve.

    `of_descriptor(pid, fd, link, CRIU's file ID)` and `of_mapping(pid, mapping)` return the deputy's descriptor for a
    file; None means that it is not forwarded.  `carried`: CRIU's names of the standard streams that the deputy writes
    itself.  `streams`: the files whose position stays with the deputy.  Raises OSError, ValueError or KeyError.
    """
    files = {entry[_ID]: entry for entry in map(dict, criu_images.messages(images, "files.img"))}
    directories = []
    for pid in pids:
        _descriptors(images, pid, files, of_descriptor, streams)
        _mappings(images, pid, files, of_mapping)
        if holdings.is_in_view(cwd := os.readlink(f"/proc/{pid}/cwd")):
            number = dict(criu_images.messages(images, f"fs-{pid}.img")[0])[1]
            files[number] = _regular(number, cwd, os.O_RDONLY, 0)
            directories.append(cwd)
    _keep_deleted_files_local(images, files, carried)
    criu_images.write_entries(images, "files.img", [criu_images.message(entry.items()) for entry in files.values()])
    return directories


def add_state(images: int, state: dict[str, Any]) -> None:
    """Store the FUSE server's initial state in relay.img."""
    criu_images.write_relay(images, criu_images.read_relay(images) | {"worker": state})


def _regular(number: int | bytes, path: str, flags: int | bytes, position: int | bytes) -> ImageEntry:
    """Build the image entry of a regular file whose size and mode CRIU does not check."""
    about = {1: number, _FLAGS: int(flags) & ~_OF_OPENING, _POSITION: position, _OWNER: _NOBODY}
    return {
        _TYPE: _REGULAR,
        _ID: number,
        _AS_REGULAR: criu_images.message((about | {_NAME: os.fsencode(path)}).items()),
    }


def _descriptors(
    images: int,
    pid: int,
    files: dict[int | bytes, ImageEntry],
    in_deputy: Callable[[int, int, str, int], int | None],
    streams: Container[str],
) -> None:
    name = criu_images.descriptor_table(images, pid)
    table = [dict(entry) for entry in criu_images.messages(images, name)]
    for entry in table:
        fd, number = int(entry[_NUMBER]), int(entry[_FILE])
        link = os.readlink(f"/proc/{pid}/fd/{fd}")
        if (kept := in_deputy(pid, fd, link, number)) is None:
            continue
        info = procfs.fdinfo(pid, fd)
        position = _NO_POSITION if link in streams else int(info["pos"]) or _NO_POSITION
        flags = int(info["flags"], 8) & ~os.O_CLOEXEC
        files[number], entry[_KIND] = _regular(number, f"{SERVED}/{kept}", flags, position), _REGULAR
    criu_images.write_entries(images, name, [criu_images.message(entry.items()) for entry in table])


def _mappings(
    images: int, pid: int, files: dict[int | bytes, ImageEntry], in_deputy: Callable[[int, procfs.Mapping], int]
) -> None:
    """Redirect mappings to the server.  Semaphores get PROT_NONE: bypassing the wrappers must crash, not see a copy."""
    changes: dict[int, Entry] = {}
    for one in procfs.maps(pid):
        number = max(map(int, files)) + 1 if one.shared else 0
        if holdings.is_semaphore(one):
            files[number] = _regular(number, SEMAPHORES, os.O_RDONLY, 0)
            changes[one.start] = {PROTECTION: 0, OFFSET: 0, BACKING: number}
        elif one.shared and holdings.is_forwarded(one.path):
            files[number] = _regular(number, f"{SERVED}/{in_deputy(pid, one)}", os.O_RDONLY, 0)
            changes[one.start] = {BACKING: number}

    shared = {STATUS: _SHARED_FILE, ACCESS: os.O_RDONLY}
    mapping_images.change(images, pid, changes, lambda one: changes[one[START]] | shared)


def _keep_deleted_files_local(images: int, files: dict[int | bytes, ImageEntry], carried: Container[int | str]) -> None:
    """Make CRIU recreate the worker's own deleted files in /run, because their directories are now the job's.

    A deleted output file that the deputy writes is not recreated: the restore replaces it, by name, with a pipe.
    """
    if "remap-fpath.img" not in os.listdir(images):
        return
    kept = []
    for remap in criu_images.entries(images, "remap-fpath.img"):
        entry = files[dict(criu_images.fields(remap))[1]]
        about = dict(criu_images.fields(entry[_AS_REGULAR]))
        if holdings.is_in_view(path := os.fsdecode(bytes(about[_NAME]))):
            if path[1:] in carried:
                continue
            about[_NAME] = os.fsencode(f"/run/{os.path.basename(path)}")
            entry[_AS_REGULAR] = criu_images.message(about.items())
        kept.append(remap)
    criu_images.write_entries(images, "remap-fpath.img", kept)
