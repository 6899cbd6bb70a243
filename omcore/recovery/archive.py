"""The images of a checkpoint in one file: compressed and encrypted once, by the runner, for all keepers."""

from __future__ import annotations

import errno
import os
import shutil
import zlib
from collections.abc import Callable
from pathlib import Path

from omcore.errors import NotTrusted
from omcore.protocol.messages import Manifest
from omcore.trust.vault import CHUNK, put_away, take_out

ARCHIVE = "archive.img"
SPARE_BYTES = 64 << 20
"""A checkpoint leaves so much of a disk free, for journals and for the job's own files."""


def need_room(directory: Path, size: int) -> None:
    """Raise OSError unless this disk can spare so many bytes."""
    if shutil.disk_usage(directory).free < size + SPARE_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def write(images: Path, directory: Path, manifest: Manifest) -> int:
    """Write the archive into `directory`, synced; returns its bytes.  Blocking; raises OSError."""
    compress = _compressor(manifest.zstd)

    def pack(chunk: bytes) -> bytes:
        need_room(directory, len(chunk))
        return compress(chunk)

    return put_away(images, directory / ARCHIVE, manifest.key, manifest.job, pack)


def read(directory: Path, images: Path, manifest: Manifest) -> None:
    """Unpack the archive in `directory`.  Blocking; raises OSError, or NotTrusted if it is damaged."""
    left = manifest.image_bytes

    def unpack(packed: bytes) -> bytes:
        nonlocal left
        chunk = _unzstd(packed) if manifest.zstd else _unzlib(packed)
        left -= len(chunk)
        if left < 0:
            raise NotTrusted("the archive holds more than it announces")
        return chunk

    take_out(directory / ARCHIVE, images, manifest.key, manifest.job, unpack)


def _compressor(zstd: bool) -> Callable[[bytes], bytes]:
    if not zstd:
        return _zlib
    import zstandard

    return zstandard.ZstdCompressor(level=1).compress


def _zlib(chunk: bytes) -> bytes:
    # zlib is slowest on what it cannot shrink, so a sample decides.
    sample = chunk[:8192]
    return zlib.compress(chunk, 1 if len(zlib.compress(sample, 1)) < 0.7 * len(sample) else 0)


def _unzlib(packed: bytes) -> bytes:
    try:
        return zlib.decompressobj().decompress(packed, CHUNK)
    except zlib.error as error:
        raise NotTrusted("the archive cannot be unpacked") from error


def _unzstd(packed: bytes) -> bytes:
    import zstandard

    try:
        return zstandard.ZstdDecompressor(max_window_size=2 * CHUNK).stream_reader(packed).read(CHUNK)
    except zstandard.ZstdError as error:
        raise NotTrusted("the archive cannot be unpacked") from error
