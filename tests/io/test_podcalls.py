"""Threads that waited when their image was made wait on."""

from __future__ import annotations

import os
import platform
from pathlib import Path

import pytest

from omcore.shim import images
from omcore.shim.carried import interrupted_calls

EINTR, WRITE, POLL, FOREVER = 2**64 - 4, 1, 7, 2**32 - 1


def core(ax: int, asked: int, dx: int) -> bytes:
    """An image of a thread as CRIU writes it, with the registers that count."""
    values = {10: 1, 11: ax, 13: dx, 16: asked, 17: 0x7F00_0000_0080, 18: 51}
    registers = b"".join(images.number(field << 3) + images.number(value) for field, value in values.items())
    thread = b"\x08\x05" + b"\x12" + images.number(len(registers)) + registers
    message = b"\x08\x01" + b"\x12" + images.number(len(thread)) + thread + b"\x1a\x02\x08\x01"
    return bytes(8) + len(message).to_bytes(4, "little") + message


def after(data: bytes, place: Path) -> bytes:
    name = f"core-{os.getpid()}.img"
    (place / name).write_bytes(data)
    fd = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    try:
        interrupted_calls.wait_on(fd, interrupted_calls.Waits())
    finally:
        os.close(fd)
    return (place / name).read_bytes()


@pytest.mark.skipif(platform.machine() != "x86_64", reason="registers of x86-64")
def test_what_waits_is_made_again_and_nothing_else(tmp_path: Path) -> None:
    changed = after(core(EINTR, POLL, FOREVER), tmp_path)
    assert len(changed) == len(core(EINTR, POLL, FOREVER))
    assert b"\x58" + interrupted_calls._padded(POLL, 10) in changed
    assert b"\x88\x01" + images.number(0x7F00_0000_007E)[:-1] in changed  # back before the instruction
    for other in (core(EINTR, WRITE, FOREVER), core(1, POLL, FOREVER)):
        assert after(other, tmp_path) == other
