"""A position in a job's standard input, by which the same input is recognised when it is given again."""

from __future__ import annotations

from typing import Annotated

import msgspec

ByteCount = Annotated[int, msgspec.Meta(ge=0, le=1 << 60)]


class InputMark(msgspec.Struct, frozen=True):
    """Says that a job has the first `offset` bytes of its standard input.

    The checksum is a CRC-32 because another engine can continue that from its value.  It only finds mistakes.
    """

    offset: ByteCount = 0
    crc: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] | None = 0  # of those bytes; None: unknown
    size: ByteCount = 0  # the whole input has at least this many bytes
    closed: bool = False  # it has exactly `size`

    @property
    def ended(self) -> bool:
        """Whether the job has all of its input."""
        return self.closed and self.offset >= self.size
