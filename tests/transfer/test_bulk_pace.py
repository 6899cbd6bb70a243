"""How memory travels: held to a rate, compressed, and what a compressed frame may not do."""

import asyncio
import os
import random
import time
from compression import zstd
from contextlib import closing, suppress
from pathlib import Path

import pytest

from omcore.transfer.compression import NAME, Packer, unpack
from omcore.transfer.frames import CHUNK, MAX_DATA, TransferError
from omcore.transfer.stream import ImageReceiver, ImageSender, new_ticket
from tests.support.bulkkit import FILES, ROOM

pytestmark = pytest.mark.io

WORDS = random.Random(1).randbytes(1000) * (CHUNK // 1000)


async def deliver(source: Path, dest: Path, rate: int = 0, compress: str = "off") -> tuple[float, int]:
    """Send all files; return how long that took, and how many bytes crossed the connection."""
    ticket, crossed = new_ticket(), 0
    receiver = ImageReceiver(dest, ticket, ROOM)
    port = await receiver.start()

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal crossed
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(CHUNK):
                crossed += len(data)
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        back, forth = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pass_on(reader, forth), pass_on(back, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as between:
        address = f"127.0.0.1:{between.sockets[0].getsockname()[1]}"
        sender = ImageSender(source, address, ticket, rate=rate, compress=compress)
        await sender.start()
        began = time.monotonic()
        await sender.go(FILES)
        took = time.monotonic() - began
        await sender.seal()
        await receiver.sealed()
        await sender.close()
        await receiver.close()
    return took, crossed


async def test_rate_is_kept(source: Path, dest: Path) -> None:
    took, _ = await deliver(source, dest, rate=8_000_000)
    assert took >= (3_000_001 - 2_000_000 - CHUNK) / 8e6
    assert (dest / "pages-1.img").read_bytes() == (source / "pages-1.img").read_bytes()


@pytest.mark.parametrize("mode", ["zstd", "auto"])
async def test_compressed_images_arrive_as_they_were(source: Path, dest: Path, mode: str) -> None:
    (source / "pages-1.img").write_bytes(WORDS * 8 + os.urandom(300_000))
    _, crossed = await deliver(source, dest, compress=mode)
    assert (dest / "pages-1.img").read_bytes() == (source / "pages-1.img").read_bytes()
    assert 300_000 < crossed < (400_000 if mode == "zstd" else 9 * CHUNK + 400_000)


def packed(plain: bytes, announced: int | None = None, known: bool = True) -> memoryview:
    frame = zstd.compress(plain, options={zstd.CompressionParameter.content_size_flag: known})
    return memoryview((len(plain) if announced is None else announced).to_bytes(4, "big") + frame)


def test_frame_opens() -> None:
    assert bytes(unpack(packed(WORDS))) == WORDS


BOMBS = {
    "larger than announced": packed(bytes(1 << 20), announced=1000),
    "smaller than announced": packed(bytes(1000), announced=1 << 20),
    "a gigabyte, announced": packed(bytes(1000), announced=1 << 30),
    "more than a frame holds": packed(bytes(MAX_DATA + 1)),
    "larger, and its size not told": packed(bytes(1 << 20), announced=1000, known=False),
    "nothing": memoryview(b""),
    "only a size": memoryview(bytes(4)),
    "no frame": memoryview((8).to_bytes(4, "big") + b"nonsense"),
    "cut": packed(WORDS)[:-5],
}


@pytest.mark.parametrize("frame", BOMBS.values(), ids=BOMBS)
def test_bomb_is_refused(frame: memoryview) -> None:
    with pytest.raises(TransferError):
        unpack(frame)


def test_header_that_lies_makes_no_large_buffer() -> None:
    """A frame whose header promises 8 EiB, and says 1 MiB outside."""
    header = b"\x28\xb5\x2f\xfd" + bytes([0xE0]) + b"\xff" * 7 + b"\x0f" + b"\x01\x00\x00"
    with pytest.raises(TransferError):
        unpack(memoryview((1 << 20).to_bytes(4, "big") + header))


class Clock:
    """Time that compressing takes."""

    def __init__(self, step: float) -> None:
        self.now, self.step = 0.0, step

    def __call__(self) -> float:
        self.now += self.step
        return self.now


def sent_packed(link_s: float, chunk: bytes, effort_s: float) -> int:
    """How many of 400 chunks an automatic sender packs where a byte takes `link_s` on the network."""
    packer, count = Packer("auto", NAME), 0
    clock = Clock(effort_s * CHUNK)
    for _ in range(400):
        body = packer.pack(memoryview(chunk), clock)
        size = len(chunk) if body is None else len(body)
        packer.sent(size, size * link_s)
        count += body is not None
    return count


def test_auto_compresses_on_a_slow_network_only() -> None:
    chunk = (WORDS + bytes(CHUNK))[:CHUNK]
    assert sent_packed(1 / 10e6, chunk, 1 / 500e6) > 300
    assert sent_packed(1 / 2e9, chunk, 1 / 500e6) < 20  # looks now and then
    assert sent_packed(1 / 10e6, os.urandom(CHUNK), 1 / 500e6) == 0


def test_never_compressed_for_an_end_that_cannot_open_it() -> None:
    assert Packer("zstd", b"").pack(memoryview(WORDS), Clock(0.0)) is None
