"""A checkpoint's archive gives back its images, or is found damaged."""

import errno
import os
import random
import sys
import zlib

import pytest

from omcore.capture.criu_images import RELAY
from omcore.checkpoints.recovery import archive, changes
from omcore.checkpoints.recovery.input_log import InputLog
from omcore.errors import NotTrusted, Refused
from omcore.protocol.messages import Manifest
from omcore.transfer import compression
from omcore.types import JobId, NodeId, replace

PAGES = random.Random(1).randbytes(8 * changes.BLOCK + 5)
NEW = Manifest(
    job=JobId("a" * 32),
    serial=(0, 1),
    key=bytes(32),
    zstd=False,
    size_bytes=0,
    image_bytes=0,
    freeze_s=0.0,
    about=b"",
    ties=b"",
    needs=b"",
    disk=NodeId(""),
    volumes={},
    working={},
    apart=(),
    taken=0,
    acked=(0, 0, 0),
)


@pytest.fixture(autouse=True)
def _no_spare_room(monkeypatch):
    monkeypatch.setattr(archive, "SPARE_BYTES", 0)


def write(root, name, pages, manifest=NEW, base=os.devnull, room_bytes=sys.maxsize):
    (images := root / f"{name}-images").mkdir()
    (images / "pages-1.img").write_bytes(pages)
    (images / RELAY).write_bytes(b"")
    directory = os.open(images, os.O_DIRECTORY)
    try:
        with open(root / name, "wb") as to, open(root / base, "rb") as old:
            return archive.write(archive.Packing(manifest, room_bytes), directory, to.fileno(), old.fileno())
    finally:
        os.close(directory)


def read(root, name, manifest, base=os.devnull):
    """Return the pages, or the name of the damaged archive."""
    (images := root / "read").mkdir()
    with open(root / name, "rb") as file, open(root / base, "rb") as old:
        damaged = archive.read(archive.Unpacking(str(images), manifest), file.fileno(), old.fileno())
    return damaged or (images / "pages-1.img").read_bytes()


@pytest.mark.parametrize("zstd", sorted({False, compression.known()}))
def test_a_later_archive_has_only_the_changes_and_gives_back_all(root, zstd):
    first = write(root, "first", PAGES, replace(NEW, zstd=zstd))
    pages = bytes(changes.BLOCK) + PAGES
    second = write(root, "second", pages, replace(first, serial=(0, 2), base=first.whole), "first")
    assert second.size_bytes < first.size_bytes / 4
    assert read(root, "second", second, "first") == pages


@pytest.mark.parametrize(("damaged", "named"), [("first", archive.BASE), ("second", archive.ARCHIVE)])
def test_the_damaged_one_of_two_archives_is_named(root, damaged, named):
    first = write(root, "first", PAGES)
    second = write(root, "second", PAGES + b"more", replace(first, serial=(0, 2), base=first.whole), "first")
    (root / damaged).write_bytes((root / damaged).read_bytes()[:-1])
    assert read(root, "second", second, "first") == named


def test_an_archive_that_holds_more_than_it_announces_is_damaged(root):
    manifest = write(root, "first", PAGES)
    assert read(root, "first", replace(manifest, image_bytes=len(PAGES) // 2)) == archive.ARCHIVE


def test_an_archive_stays_within_the_users_share_and_the_disk(root):
    with pytest.raises(Refused, match="more than one user's share"):
        write(root, "first", PAGES, room_bytes=len(PAGES) // 2)
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        archive.need_room(root, 1 << 60, sys.maxsize)


@pytest.mark.parametrize(
    ("size", "sources", "said"),
    [(1 << 20, [0] * 256, "more than it announces"), (5, [0, 0], "more than it announces"), (5, [1], "lacks blocks")],
)
def test_a_plan_of_blocks_that_does_not_add_up_is_refused(root, size, sources, said):
    with pytest.raises(NotTrusted, match=said):
        changes.assemble(changes.BlockMap([("pages-1.img", size)], 1, 0, sources), [b"block"], root, most_bytes=100)


def test_the_checksum_of_the_input_is_known_only_as_far_as_that_is_kept():
    log = InputLog()
    log.add(0, b"one two three", 0)
    log.forget(4)
    assert [log.crc_at(offset) for offset in (3, 7, 14)] == [None, zlib.crc32(b"one two"), None]
