"""The image of a connection counts as sent what its window lets the old node send."""

from __future__ import annotations

import os
import struct
from pathlib import Path

import pytest

from omcore.capture import protobuf
from omcore.capture.kinds.network.tcp_windows import count_as_sent

QUEUED = 262_144


def stream(unsent: int, window: int) -> bytes:
    entry = protobuf.message([(1, 5), (2, 77), (3, QUEUED), (4, 2**32 - 1), (12, unsent), (13, 9), (14, window)])
    return b"magicnum" + struct.pack("<I", len(entry)) + entry + b"heard" + bytes(range(256)) * (QUEUED // 256)


@pytest.mark.parametrize(
    ("unsent", "window", "then"),
    [
        (QUEUED, 2048, QUEUED - 2048),
        (QUEUED - 100, 2048, QUEUED - 2048),
        (QUEUED, 1 << 20, 0),
        (QUEUED, 0, QUEUED),
        (1000, 2048, 1000),  # the window has shrunk: what was sent stays so
    ],
)
def test_all_within_the_window_counts_as_sent(tmp_path: Path, unsent: int, window: int, then: int) -> None:
    for name in ("tcp-stream-ff.img", "tcp-stream-100.img"):
        (tmp_path / name).write_bytes(stream(unsent, window))
    directory = os.open(tmp_path, os.O_RDONLY)
    count_as_sent(directory, [255, 7])
    os.close(directory)
    assert (tmp_path / "tcp-stream-ff.img").read_bytes() == stream(then, window)
    assert (tmp_path / "tcp-stream-100.img").read_bytes() == stream(unsent, window)
