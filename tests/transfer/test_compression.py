"""When a chunk is compressed, and which compressed frames are refused."""

import itertools
import struct

import pytest

from omcore.transfer import compression
from omcore.transfer.compression import NAME, Packer, Unpacker
from omcore.transfer.frames import CHUNK, MAX_DATA, TransferError

zstandard = pytest.importorskip("zstandard")
ZEROS = memoryview(bytes(1000))


def packed(announced, plain, **options):
    return memoryview(struct.pack(">I", announced) + zstandard.ZstdCompressor(**options).compress(plain))


def pack(packer):
    return packer.pack(ZEROS, itertools.count(0.0, 1e-6).__next__)


def test_a_chunk_comes_back_as_it_was():
    assert Unpacker()(memoryview(pack(Packer("zstd", NAME)))) == ZEROS


@pytest.mark.parametrize(("mode", "other_end"), [("off", NAME), ("zstd", b"")])
def test_nothing_is_compressed_unless_both_ends_want_it(mode, other_end):
    assert pack(Packer(mode, other_end)) is None


@pytest.mark.parametrize(("seconds", "compressed"), [(0.0, 1), (1.0, 38)])
def test_auto_tries_now_and_then_and_stays_with_it_on_a_slow_network(seconds, compressed):
    packer = Packer("auto", NAME)
    packer.sent(CHUNK, seconds)
    assert sum(pack(packer) is not None for _ in range(100)) == compressed


@pytest.mark.parametrize(
    ("frame", "words"),
    [
        (packed(999, ZEROS), "size that was announced"),
        (packed(MAX_DATA + 1, bytes(MAX_DATA + 1)), "size that was announced"),
        (packed(1000, ZEROS, write_content_size=False), "size that was announced"),
        (packed(1000, ZEROS)[:-3], "cannot be opened"),
        (memoryview(b"\0\0"), "size that was announced"),
    ],
    ids=["another size", "too large", "no size", "cut", "no header"],
)
def test_a_wrong_frame_is_refused(frame, words):
    with pytest.raises(TransferError, match=words):
        Unpacker()(frame)


def test_a_node_without_zstd_says_so(monkeypatch):
    monkeypatch.setattr(compression, "known", lambda: False)
    with pytest.raises(TransferError, match="no zstd here"):
        Unpacker()(packed(1000, ZEROS))
