"""The images of a checkpoint in one file: compressed and encrypted once, by the runner, for all keepers.  Blocking.

A full archive holds the digests of all blocks, and then the images.  An incremental one holds a block map, and then the
blocks that its base, the last full archive, lacks: see `changes.py`.
"""

from __future__ import annotations

import contextlib
import errno
import os
import zlib
from collections import deque
from collections.abc import Iterable, Iterator
from importlib import import_module
from itertools import chain, takewhile
from pathlib import Path

import msgspec

from omcore.capture.criu_images import RELAY
from omcore.checkpoints.recovery import changes
from omcore.checkpoints.recovery.files.saved_files import path_of
from omcore.common.file_server import bounded
from omcore.errors import NotTrusted, Refused, RemoteProtocolError
from omcore.host.linux import syscalls
from omcore.keys import vault
from omcore.keys.vault import CHUNK
from omcore.migrations import relay
from omcore.protocol import frames
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import Base, Manifest
from omcore.transfer import compression
from omcore.types import replace

ARCHIVE, BASE = "archive.img", "base.img"
SPARE_BYTES = 64 << 20
"""A checkpoint leaves this much disk space free, for journals and for the job's own files."""
_NICE = 10
_FREED = 4 * CHUNK  # whole huge pages
_DIGESTS, _PLAN, _BLOCKS = "block-digests.img", "block-plan.img", "blocks.img"


class Packing(msgspec.Struct, frozen=True):
    """A checkpoint to be packed, and the size limit for its archive."""

    manifest: Manifest
    room_bytes: int


class Unpacking(msgspec.Struct, frozen=True):
    """A checkpoint, and the directory for its images."""

    images: str
    manifest: Manifest


def load_libraries() -> None:
    """Load what archives need, before this process becomes a user who may not be able to read it."""
    vault.unseal(vault.seal(b"", bytes(32)), bytes(32))
    if compression.known():
        import_module("compression.zstd")


def prepare_to_write() -> None:
    """Load the archive libraries and lower this process's priority, so that packing does not slow the job down."""
    load_libraries()
    os.nice(_NICE)


@bounded
def free_bytes(disk: Path | int) -> int:
    """Return how many bytes checkpoints may use on the disk that holds this directory or descriptor."""
    info = os.statvfs(disk)
    return info.f_bavail * info.f_frsize - SPARE_BYTES


def need_room(disk: Path | int, size: int, room_bytes: int) -> None:
    """Raise OSError if the disk cannot spare `size` bytes, or `Refused` if they exceed the owner's quota."""
    if size > free_bytes(disk):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    if size > room_bytes:
        text = "Your checkpoints would take more than one user's share of the disk."
        own = "End a job that has some, or delete what restarts have set aside (see omview doctor)"
        raise Refused(text, f"{own}; or root raises user_share in config.toml.")


def write(packing: Packing, directory: int, to: int, base: int = -1) -> Manifest:
    """Write and sync a checkpoint's archive, consuming the images.  Raises OSError.

    The archive is incremental only if its base has most of the blocks; otherwise the returned manifest names no base.
    """
    images, manifest = path_of(directory), packing.manifest
    sizes, known = vault.sizes_of(images), b""
    if manifest.base is not None:
        with contextlib.suppress(NotTrusted):
            known = _first(_DIGESTS, _chunks(base, manifest.job, manifest.base))
    digests = changes.digests(vault.chunks_of(images, sizes), known)
    manifest = replace(manifest, image_bytes=len(digests) + sum(size for _, size in sizes))
    plan, body = changes.compare(sizes, digests, known), _read_and_free(images, sizes)
    if 2 * plan.new * changes.BLOCK < manifest.image_bytes:
        head, body = pack(plan), changes.changed(plan, body)
        sizes = [(_PLAN, len(head)), (_BLOCKS, plan.new * changes.BLOCK)]
    else:
        head, manifest, sizes = digests, replace(manifest, base=None), [(_DIGESTS, len(digests)), *sizes]
    chunks = chain((head[at : at + CHUNK] for at in range(0, len(head), CHUNK)), body)
    packed = _fitting(map(compression.compressor() if manifest.zstd else _zlib, chunks), to, packing.room_bytes)
    with open(to, "wb", closefd=False) as file:
        return replace(manifest, size_bytes=vault.encrypt(file, sizes, packed, manifest.key, manifest.job))


def _read_and_free(images: Path, sizes: vault.Sizes) -> Iterator[bytes]:
    """Read the images and free them meanwhile, so that the archive's page cache takes no further memory."""
    for name, size in sizes:
        with open(images / name, "r+b", buffering=0) as image:
            done = 0
            for chunk in vault.chunks_of(images, [(name, size)]):
                if (done := done + len(chunk)) % _FREED == 0:
                    with contextlib.suppress(OSError):  # not every disk can
                        syscalls.punch(image.fileno(), done - _FREED, _FREED)
                yield chunk


def _fitting(chunks: Iterable[bytes], disk: int, room_bytes: int) -> Iterator[bytes]:
    for chunk in chunks:
        need_room(disk, len(chunk), room_bytes)
        room_bytes -= len(chunk)
        yield chunk


def read(unpacking: Unpacking, archive: int, base: int = -1) -> str:
    """Unpack the images; returns the name of the file that is damaged, or "".  Raises OSError."""
    images, manifest, suspect = Path(unpacking.images), unpacking.manifest, ARCHIVE
    own = _chunks(archive, manifest.job, manifest)

    def both(of: Base) -> Iterator[bytes]:
        nonlocal suspect
        suspect = BASE
        yield from (chunk for name, chunk in _chunks(base, manifest.job, of) if name != _DIGESTS)
        suspect = ARCHIVE
        yield from (chunk for _, chunk in own)

    try:
        if manifest.base is None:
            vault.lay_out(own, images)
        else:
            plan = unpack(_first(_PLAN, own), changes.BlockMap)
            changes.assemble(plan, both(manifest.base), images, manifest.image_bytes)
    except NotTrusted, RemoteProtocolError:
        return suspect
    _upgrade(images / RELAY)
    (images / RELAY).chmod(0o640)  # an engine for all users reads it by root's group
    return ""


def _upgrade(path: Path) -> None:
    with contextlib.suppress(ValueError):  # the restore refuses a damaged one
        old = frames.unpack(path.read_bytes())
        if isinstance(old, dict) and (new := relay.of_checkpoint(old)) != old:
            path.write_bytes(frames.pack(new))


def is_whole(fd: int, job: str, of: Manifest | Base) -> bool:
    """Read an archive to its end, and test if it is as it was written.  Raises OSError."""
    try:
        deque(_chunks(fd, job, of), maxlen=0)
    except NotTrusted:
        return False
    return True


def _first(name: str, chunks: Iterator[tuple[str, bytes]]) -> bytes:
    """Consume an archive's leading (image name, data) chunks and return their data; b"" if they are not `name`."""
    return b"".join(chunk for _, chunk in takewhile(lambda one: one[0] == name, chunks))


def _chunks(fd: int, job: str, of: Manifest | Base) -> Iterator[tuple[str, bytes]]:
    left = of.image_bytes
    with open(fd, "rb", closefd=False) as file:
        for name, chunk in vault.decrypt(file, of.key, job, _unzstd if of.zstd else _unzlib):
            if (left := left - len(chunk)) < 0:
                raise NotTrusted("the archive holds more than it announces")
            yield name, chunk


def _zlib(chunk: bytes) -> bytes:
    # zlib is slowest on what it cannot shrink, so a sample decides.
    sample = chunk[:2048]
    return zlib.compress(chunk, 1 if len(zlib.compress(sample, 1)) < 0.7 * len(sample) else 0)


def _unzlib(packed: bytes) -> bytes:
    try:
        return zlib.decompressobj().decompress(packed, CHUNK)
    except zlib.error as error:
        raise NotTrusted("the archive cannot be unpacked") from error


def _unzstd(packed: bytes) -> bytes:
    if (chunk := compression.decompress(packed, CHUNK)) is None:
        raise NotTrusted("the archive cannot be unpacked")
    return chunk
