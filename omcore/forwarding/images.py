"""Makes CRIU restore the server's files in place of what a worker shares with its job."""

from __future__ import annotations

import os
from collections.abc import Callable, Container

from omcore.capture import criu_images, image_entries, mapping_images
from omcore.capture.criu_fields import (
    NO_POSITION,
    REGULAR,
    Descriptor,
    Directories,
    FileEntry,
    MappingEntry,
    RegularFile,
    Remap,
    SignalOwner,
)
from omcore.capture.temp_files.home_search import SEMAPHORES, SERVED
from omcore.forwarding import holdings, worker_state
from omcore.forwarding.worker_state import (
    WorkerState,
)
from omcore.host.linux import procfs
from omcore.protocol import records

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
    files = {file.id: file for file in image_entries.read(images, FileEntry)}
    directories = []
    for pid in pids:
        _descriptors(images, pid, files, of_descriptor, streams)
        _mappings(images, pid, files, of_mapping)
        if holdings.is_in_view(cwd := os.readlink(f"/proc/{pid}/cwd")):
            number = image_entries.read_one(images, Directories, pid).cwd_id
            files[number] = _regular(number, cwd, os.O_RDONLY, 0)
            directories.append(cwd)
    _keep_deleted_files_local(images, files, carried)
    image_entries.write(images, FileEntry, files.values())
    return directories


def add_state(images: int, state: WorkerState) -> None:
    """Store the FUSE server's initial state in relay.img."""
    criu_images.write_relay(images, criu_images.read_relay(images) | {worker_state.ENTRY: records.plain(state)})


def _regular(number: int, path: str, flags: int, position: int) -> FileEntry:
    """Build the image entry of a regular file whose size and mode CRIU does not check."""
    nobody = SignalOwner(uid=0, euid=0, signal=0, pid_type=0, pid=0)
    file = RegularFile(id=number, flags=flags & ~_OF_OPENING, position=position, owner=nobody, name=os.fsencode(path))
    return FileEntry.of(file)


def _descriptors(
    images: int,
    pid: int,
    files: dict[int, FileEntry],
    in_deputy: Callable[[int, int, str, int], int | None],
    streams: Container[str],
) -> None:
    with image_entries.editing(images, Descriptor, image_entries.descriptor_table(images, pid)) as table:
        for entry in table:
            link = os.readlink(f"/proc/{pid}/fd/{entry.fd}")
            if (kept := in_deputy(pid, entry.fd, link, entry.file_id)) is None:
                continue
            info = procfs.fdinfo(pid, entry.fd)
            position = NO_POSITION if link in streams else int(info["pos"]) or NO_POSITION  # a pipe would refuse a seek
            flags = int(info["flags"], 8) & ~os.O_CLOEXEC
            files[entry.file_id] = _regular(entry.file_id, f"{SERVED}/{kept}", flags, position)
            entry.kind = REGULAR


def _mappings(
    images: int, pid: int, files: dict[int, FileEntry], in_deputy: Callable[[int, procfs.Mapping], int]
) -> None:
    """Redirect mappings to the server.  Semaphores get PROT_NONE: bypassing the wrappers must crash, not see a copy."""
    served: dict[int, str] = {}  # the path for each mapping, by its start
    for one in procfs.maps(pid):
        if holdings.is_semaphore(one):
            served[one.start] = SEMAPHORES
        elif one.shared and holdings.is_forwarded(one.path):
            served[one.start] = f"{SERVED}/{in_deputy(pid, one)}"
    with mapping_images.editing(images, pid, served) as entries:
        for entry in entries:
            entry.backing = max(files) + 1
            files[entry.backing] = _regular(entry.backing, served[entry.start], os.O_RDONLY, 0)
            entry.status = MappingEntry.REGULAR | MappingEntry.SHARED_FILE
            entry.access = os.O_RDONLY
            if served[entry.start] == SEMAPHORES:
                entry.protection = entry.offset = 0


def _keep_deleted_files_local(images: int, files: dict[int, FileEntry], carried: Container[int | str]) -> None:
    """Make CRIU recreate the worker's own deleted files in /run, because their directories are now the job's.

    A deleted output file that the deputy writes is not recreated: the restore replaces it, by name, with a pipe.
    """
    with image_entries.editing(images, Remap) as remaps:
        kept = []
        for remap in remaps:
            file = files[remap.file_id].regular
            if holdings.is_in_view(file.path):
                if file.path[1:] in carried:
                    continue
                file.name = b"/run/" + os.path.basename(file.name)
            kept.append(remap)
        remaps[:] = kept
