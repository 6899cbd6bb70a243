"""The programs and libraries in a saved job's file, which let it outlive a system update.  Blocking.

Those that have changed since are mounted in the job's pod, and go along with its moves.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Collection, Iterable

from omcore.checkpoints.recovery.files.saved_files import open_unnoticed
from omcore.checkpoints.recovery.files.spares import SYSTEM
from omcore.checkpoints.saved.file_format import Member, SavedFile, checksum
from omcore.errors import Refused
from omcore.files.copies import DIGEST_BYTES, PERSON, check_path
from omcore.files.copy_store import FileStore
from omcore.files.placement import place
from omcore.types import ShippedFile


def open_all(pid: int, read: Iterable[str], since_ns: int, stack: contextlib.ExitStack) -> dict[str, int]:
    """Open the programs, libraries and system files among the paths `read` by a frozen job; return their descriptors.

    A program or library outside the system directories is left out if it was written after `since_ns`: the job may have
    built it, and a mounted copy is read-only.
    """
    found = {}
    for path in sorted(read):
        with contextlib.suppress(PermissionError, BlockingIOError):  # then it must be the same when the job resumes
            file = stack.enter_context(open_unnoticed(f"/proc/{pid}/root{path}"))
            fixed = os.fstat(file.fileno()).st_mtime_ns < since_ns or os.fstatvfs(file.fileno()).f_flag & os.ST_RDONLY
            if path.startswith(SYSTEM) or (fixed and file.read(4) == b"\x7fELF"):
                found[path] = file.fileno()
            else:
                file.close()
    return found


def changed(saved: SavedFile, working: Collection[str], hidden: Collection[str]) -> dict[ShippedFile, Member]:
    """Return the saved libraries that differ here and can be mounted; the file checks handle the rest."""
    found = {}
    for member in saved.label.libraries:
        check_path(member.name)
        if not _is_in_place(saved, member):
            digest = hashlib.blake2b(digest_size=DIGEST_BYTES, person=PERSON)
            for piece in saved.pieces(member):
                digest.update(piece)
            file = ShippedFile(member.name, member.size, member.mode & 0o777, digest.hexdigest())
            with contextlib.suppress(Refused):
                # A directory in which a file is missing becomes read-only, and the job may want to write there.
                covers = place([file], working, hidden).covers
                if all((path + "/").startswith(SYSTEM) or ".so" in os.path.basename(file.path) for path in covers):
                    found[file] = member
    return found


def _is_in_place(saved: SavedFile, member: Member) -> bool:
    try:
        with open_unnoticed(member.name) as file:
            info = os.fstat(file.fileno())
            alike = (info.st_size, info.st_mode & 0o777) == (member.size, member.mode)
            return alike and checksum(saved.label.key, file.fileno(), 0, member.size) == member.checksum
    except OSError:
        return False


def unpack_into(store: FileStore, saved: SavedFile, files: dict[ShippedFile, Member], in_use: Iterable[str]) -> None:
    """Extract these libraries of a saved job into the store of saved copies; raises OSError or `OmError`."""
    if not (lacking := store.lacking(files)):
        return
    store.make_room(lacking, {*in_use, *(file.name for file in files)})
    directory = store.coming()
    try:
        for file in lacking:
            with open(directory / file.name, "xb") as copy:
                copy.writelines(saved.pieces(files[file]))
        store.take(directory, lacking)
    finally:
        store.discard(directory)
