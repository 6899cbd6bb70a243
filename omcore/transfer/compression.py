"""Optional zstd compression of an image stream.

The size of compressed data reveals something about its content, even through encryption.  So it is off by default.
"""

from __future__ import annotations

import functools
import importlib.util
import struct
from typing import Any

from omcore.transfer.frames import CHUNK, MAX_DATA, TransferError

NAME = b"zstd"
_SIZE = struct.Struct(">I")
_PROBE = 64  # chunks between two trial compressions
_KEEP = 0.9  # weight of the previous speed in the moving average


@functools.cache
def known() -> bool:
    """Return whether the zstandard package is installed."""
    return importlib.util.find_spec("zstandard") is not None


class Unpacker:
    """Decompresses frames; loads zstd when the first one comes."""

    def __init__(self) -> None:
        self._zstd: Any = None
        self._opener: Any = None

    def __call__(self, packed: memoryview) -> memoryview:
        """Return the plain bytes.  Raises TransferError if their size differs from the announced one."""
        if self._zstd is None:
            if not known():
                raise TransferError("received a compressed frame, but there is no zstd here")
            import zstandard

            self._zstd, self._opener = zstandard, zstandard.ZstdDecompressor(max_window_size=2 * MAX_DATA)
        size = _SIZE.unpack_from(packed)[0] if len(packed) > _SIZE.size else 0
        body = packed[_SIZE.size :]
        try:
            # Check the frame's header first, because the library allocates as much as it announces.
            if not 0 < size <= MAX_DATA or self._zstd.frame_content_size(body) != size:
                raise TransferError("a compressed frame does not have the size that was announced")
            plain = self._opener.decompress(body, max_output_size=size)
        except self._zstd.ZstdError:
            raise TransferError("a compressed frame cannot be opened") from None
        if len(plain) != size:
            raise TransferError("a compressed frame does not have the size that was announced")
        return memoryview(plain)


class Packer:
    """Decides for each chunk whether to compress it.  `mode`: "off", "zstd", or "auto" (only for a slower network)."""

    def __init__(self, mode: str, other_end: bytes) -> None:
        self._mode = mode if other_end == NAME and known() else "off"
        self._compressor: Any = None
        if self._mode != "off":
            import zstandard

            self._compressor = zstandard.ZstdCompressor(level=1)
        self._link = 0.0  # seconds to send one byte
        self._effort = 0.0  # seconds to compress one byte
        self._ratio = 1.0
        self._count = 0

    def pack(self, chunk: memoryview, clock: Any) -> bytes | None:
        """Return the compressed chunk, or None to send it as it is."""
        if self._compressor is None:
            return None
        self._count += 1
        pays = self._effort + self._ratio * self._link < self._link
        if self._mode == "auto" and not pays and self._count % _PROBE != _PROBE - 1:
            return None
        began = clock()
        packed = _SIZE.pack(len(chunk)) + self._compressor.compress(chunk)
        self._effort = (clock() - began) / len(chunk)
        self._ratio = len(packed) / len(chunk)
        return packed if self._ratio < 1 else None

    def sent(self, count: int, seconds: float) -> None:
        """Note how long sending took, which shows the speed of the network once its buffers are full."""
        if self._compressor is not None and count >= CHUNK // 16:
            self._link = _KEEP * self._link + (1 - _KEEP) * seconds / count
