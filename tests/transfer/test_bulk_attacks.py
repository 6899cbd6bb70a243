"""A source that has the key and abuses it: refused, and nothing of what it sent stays."""

import asyncio
import socket
from pathlib import Path

import pytest

from omcore.errors import TransportError
from omcore.transfer.frames import DATA, END, GROWING, GROWN, MANIFEST, PACKED, TransferError
from omcore.transfer.image_files import MAX_FILES, check_manifest
from omcore.transfer.stream import new_ticket
from tests.support.bulkkit import ROOM, Attack, Peer, names, receiving

pytestmark = pytest.mark.io

MANIFEST_OK = b'[["pages-1.img", 8]]'


def repeated(peer: Peer) -> None:
    data = peer.frame(DATA, b"aaaa")
    peer.say(data, data)


def reordered(peer: Peer) -> None:
    first, second = peer.frame(DATA, b"aaaa"), peer.frame(DATA, b"bbbb")
    peer.say(second, first)


def flipped(peer: Peer) -> None:
    data = peer.frame(DATA, b"aaaa")
    peer.say(data[:6] + bytes([data[6] ^ 1]) + data[7:])


def retyped(peer: Peer) -> None:
    data = peer.frame(DATA, b"aaaa")
    peer.say(data[:4] + bytes([END]) + data[5:])


def cut(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"aaaabbbb"))
    peer.socket.shutdown(socket.SHUT_WR)


def too_much(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"a" * 9))


def early_end(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"aaaa"))
    peer.say(peer.frame(END, (4).to_bytes(8, "big") + peer.out.digest.digest()))


def wrong_digest(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"aaaabbbb"), peer.frame(END, (8).to_bytes(8, "big") + bytes(32)))


def short_end(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"aaaabbbb"), peer.frame(END, b"x"))


def huge_frame(peer: Peer) -> None:
    peer.say((0xFFFFFFFF).to_bytes(4, "big") + bytes([DATA]))


@pytest.mark.parametrize(
    "attack",
    [repeated, reordered, flipped, retyped, cut, too_much, early_end, wrong_digest, short_end, huge_frame],
    ids=lambda attack: attack.__name__,
)
async def test_spoilt_stream_is_refused_and_leaves_nothing(dest: Path, attack: Attack) -> None:
    """Attack case 25."""
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        peer = await asyncio.to_thread(Peer, port, ticket)
        await receiver.connected()
        peer.say(peer.frame(MANIFEST, MANIFEST_OK))
        attack(peer)
        altered = attack in (repeated, reordered, flipped)  # a stream that merely stands still is refused, too
        with pytest.raises(TransportError, match="was altered" if altered else None):
            await receiver.sealed()
        peer.socket.close()
        assert names(dest) == []


async def test_good_stream_of_the_same_hand_is_taken(dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        peer = await asyncio.to_thread(Peer, port, ticket)
        peer.say(peer.frame(MANIFEST, MANIFEST_OK), peer.frame(DATA, b"aaaabbbb"))
        peer.say(peer.frame(END, (8).to_bytes(8, "big") + peer.out.digest.digest() + b"rest"))
        assert (await receiver.sealed()).extra == b"rest"
        peer.socket.close()
    assert (dest / "pages-1.img").read_bytes() == b"aaaabbbb"


BAD_MANIFESTS = [
    b'[["../x.img", 1]]',
    b'[["/etc/x.img", 1]]',
    b'[["x.img/y", 1]]',
    b'[["x.img\\n", 1]]',
    b'[[".img", 1]]',
    b'[["X.img", 1]]',
    b'[["a.img", 1], ["a.img", 1]]',
    b'[["a.img", -1]]',
    b'[["a.img", 1.5]]',
    b'[["a.img", true]]',
    b'[["a.img", 1000000000000000]]',
    b"[" + b",".join(b'["f-%d.img",0]' % n for n in range(MAX_FILES + 1)) + b"]",
    b'[["a.img", 1' + b"0" * 5000 + b"]]",
    b"[" * 100_000,
    b"[]",
    b"{}",
    b"\xff",
    b'["ab", 3]',
]


@pytest.mark.parametrize("manifest", BAD_MANIFESTS, ids=range(len(BAD_MANIFESTS)))
def test_bad_manifest_is_refused(manifest: bytes) -> None:
    """Attack case 24."""
    with pytest.raises(TransferError):
        check_manifest(manifest, ROOM)


async def test_bad_manifest_writes_nothing(dest: Path) -> None:
    """Attack case 24: before anything is written."""
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        peer = await asyncio.to_thread(Peer, port, ticket)
        peer.say(peer.frame(MANIFEST, b'[["a.img", 1], ["../x.img", 1]]'))
        with pytest.raises(TransportError, match="invalid image name"):
            await receiver.sealed()
        peer.socket.close()
    assert list(dest.parent.rglob("*.img")) == []


def growing_twice(peer: Peer) -> None:
    for _ in range(2):
        peer.say(
            peer.frame(GROWING, b"pages-1.img"), peer.frame(DATA, b"aaaa"), peer.frame(GROWN, (4).to_bytes(8, "big"))
        )


def growing_with_a_path(peer: Peer) -> None:
    peer.say(peer.frame(GROWING, b"../pages-1.img"))


def growing_too_much(peer: Peer) -> None:
    peer.say(peer.frame(GROWING, b"pages-1.img"))
    for _ in range(5):
        peer.say(peer.frame(DATA, bytes(1 << 20)))


def growing_and_another_size(peer: Peer) -> None:
    peer.say(peer.frame(GROWING, b"pages-1.img"), peer.frame(DATA, b"aaaa"), peer.frame(GROWN, (5).to_bytes(8, "big")))


def growing_and_listed(peer: Peer) -> None:
    peer.say(peer.frame(GROWING, b"pages-1.img"), peer.frame(GROWN, bytes(8)), peer.frame(MANIFEST, MANIFEST_OK))


def growing_and_never_grown(peer: Peer) -> None:
    peer.say(peer.frame(GROWING, b"pages-1.img"), peer.frame(MANIFEST, b'[["core-1.img", 0]]'))


def data_for_nothing(peer: Peer) -> None:
    peer.say(peer.frame(DATA, b"aaaa"))


def manifest_beyond_what_grew(peer: Peer) -> None:
    peer.say(
        peer.frame(GROWING, b"pages-1.img"), peer.frame(DATA, bytes(1 << 20)), peer.frame(GROWN, b"\0\0\0\0\0\x10\0\0")
    )
    peer.say(peer.frame(MANIFEST, b'[["pages-2.img", 3200000]]'))


def packed_nonsense(peer: Peer) -> None:
    peer.say(peer.frame(MANIFEST, MANIFEST_OK), peer.frame(PACKED, (8).to_bytes(4, "big") + b"nonsense"))


@pytest.mark.parametrize(
    "attack",
    [
        growing_twice, growing_with_a_path, growing_too_much, growing_and_another_size, growing_and_listed,
        growing_and_never_grown, data_for_nothing, manifest_beyond_what_grew, packed_nonsense,
    ],
    ids=lambda attack: attack.__name__,
)  # fmt: skip
async def test_spoilt_beginning_is_refused_and_leaves_nothing(dest: Path, attack: Attack) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket, max_bytes=4 << 20) as (receiver, port):
        peer = await asyncio.to_thread(Peer, port, ticket)
        await receiver.connected()
        await asyncio.to_thread(attack, peer)
        with pytest.raises(TransportError):
            await receiver.sealed()
        peer.socket.close()
        assert names(dest) == []
    assert list(dest.parent.rglob("*.img")) == []
