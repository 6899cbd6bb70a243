"""Optional zstd compression of an image stream.

The size of compressed data reveals something about its content, even through encryption.  So it is off by default.
"""

from __future__ import annotations

import functools
import importlib.util
import struct
from collections.abc import Buffer, Callable
lazy from compression import zstd

from omcore.transfer.frames import CHUNK, MAX_DATA, TransferError

NAME = b"zstd"
_SIZE = struct.Struct(">I")
_WINDOW_BITS = 22  # bounds the memory that a foreign frame can ask for
_PROBE = 64  # chunks between two trial compressions
_KEEP = 0.9  # weight of the previous speed in the moving average


@functools.cache
def known() -> bool:
    """Return whether this Python was built with zstd."""
    return importlib.util.find_spec("_zstd") is not None


def compressor() -> Callable[[Buffer], bytes]:
    """Return a function that makes a zstd frame of each chunk."""
    return functools.partial(zstd.ZstdCompressor(level=1).compress, mode=zstd.ZstdCompressor.FLUSH_FRAME)


def decompress(frame: Buffer, most: int) -> bytes | None:
    """Return what a zstd frame holds; None if it is damaged, or holds more than `most` bytes."""
    opener = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: _WINDOW_BITS})
    try:
        plain = opener.decompress(frame, most + 1)
    except zstd.ZstdError:
        return None
    return plain if opener.eof and len(plain) <= most else None


def unpack(packed: memoryview) -> memoryview:
    """Return the chunk that `Packer` compressed.  Raises TransferError if its size is not the announced one."""
    if not known():
        raise TransferError("received a compressed frame, but there is no zstd here")
    size = _SIZE.unpack_from(packed)[0] if len(packed) > _SIZE.size else 0
    plain = decompress(packed[_SIZE.size :], size) if 0 < size <= MAX_DATA else None
    if plain is None or len(plain) != size:
        raise TransferError("a compressed frame is damaged, or does not have the size that was announced")
    return memoryview(plain)


class Packer:
    """Decides for each chunk whether to compress it.  `mode`: "off", "zstd", or "auto" (only for a slower network)."""

    def __init__(self, mode: str, other_end: bytes) -> None:
        self._mode = mode if other_end == NAME and known() else "off"
        self._compress = None if self._mode == "off" else compressor()
        self._link = 0.0  # seconds to send one byte
        self._effort = 0.0  # seconds to compress one byte
        self._ratio = 1.0
        self._count = 0

    def pack(self, chunk: memoryview, clock: Callable[[], float]) -> bytes | None:
        """Return the compressed chunk, or None to send it as it is."""
        if self._compress is None:
            return None
        self._count += 1
        pays = self._effort + self._ratio * self._link < self._link
        if self._mode == "auto" and not pays and self._count % _PROBE != _PROBE - 1:
            return None
        began = clock()
        packed = _SIZE.pack(len(chunk)) + self._compress(chunk)
        self._effort = (clock() - began) / len(chunk)
        self._ratio = len(packed) / len(chunk)
        return packed if self._ratio < 1 else None

    def sent(self, count: int, seconds: float) -> None:
        """Note how long sending took, which shows the speed of the network once its buffers are full."""
        if self._compress is not None and count >= CHUNK // 16:
            self._link = _KEEP * self._link + (1 - _KEEP) * seconds / count
