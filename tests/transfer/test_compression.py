"""When a chunk is compressed, and which compressed frames are refused."""

import itertools
import struct
from compression import zstd

import pytest

from omcore.transfer import compression
from omcore.transfer.compression import NAME, Packer, unpack
from omcore.transfer.frames import CHUNK, MAX_DATA, TransferError

ZEROS = memoryview(bytes(1000))


def packed(announced, plain):
    return memoryview(struct.pack(">I", announced) + zstd.compress(plain))


def pack(packer):
    return packer.pack(ZEROS, itertools.count(0.0, 1e-6).__next__)


def test_a_chunk_comes_back_as_it_was():
    assert unpack(memoryview(pack(Packer("zstd", NAME)))) == ZEROS


@pytest.mark.parametrize(("mode", "other_end"), [("off", NAME), ("zstd", b"")])
def test_nothing_is_compressed_unless_both_ends_want_it(mode, other_end):
    assert pack(Packer(mode, other_end)) is None


@pytest.mark.parametrize(("seconds", "compressed"), [(0.0, 1), (1.0, 38)])
def test_auto_tries_now_and_then_and_stays_with_it_on_a_slow_network(seconds, compressed):
    packer = Packer("auto", NAME)
    packer.sent(CHUNK, seconds)
    assert sum(pack(packer) is not None for _ in range(100)) == compressed


@pytest.mark.parametrize(
    "frame",
    [
        packed(999, ZEROS),
        packed(1001, ZEROS),
        packed(MAX_DATA + 1, bytes(MAX_DATA + 1)),
        packed(1000, ZEROS)[:-3],
        memoryview(struct.pack(">I", 1000) + bytes.fromhex("28b52ffd 00 88 431f00 00")),
        memoryview(b"\0\0"),
    ],
    ids=["longer", "shorter", "too large", "cut", "a window of 128 MiB", "no header"],
)
def test_a_wrong_frame_is_refused(frame):
    with pytest.raises(TransferError, match="size that was announced"):
        unpack(frame)


def test_the_frame_of_another_compressor_opens():
    assert unpack(memoryview(struct.pack(">I", 1000) + bytes.fromhex("28b52ffd 00 00 431f00 00"))) == ZEROS


def test_a_node_without_zstd_says_so(monkeypatch):
    monkeypatch.setattr(compression, "known", lambda: False)
    with pytest.raises(TransferError, match="no zstd here"):
        unpack(packed(1000, ZEROS))
