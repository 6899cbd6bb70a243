"""What a destination accepts of a stream, and that nothing stays of one that it refuses."""

import json
import os
import socket
import struct

import pytest

from omcore.transfer import image_files
from omcore.transfer.frames import (
    DATA,
    END,
    GROWING,
    GROWN,
    HEADER,
    HELLO,
    LIMITS,
    MANIFEST,
    PATCH,
    PLACE,
    STORED,
    STREAM,
    TO_DEST,
    StreamCut,
    TransferError,
)
from omcore.transfer.image_files import MAX_FILES, check_manifest, open_directory
from omcore.transfer.memory_file import MemoryFile
from omcore.transfer.receive import receive
from tests.transfer.kit import HOST, KEY, PATIENCE_S, TRANSFER, frames, lines_of

MOST = 100
TASK = {
    "transfer": TRANSFER.hex(),
    "key": KEY.hex(),
    "listen": (HOST, 0),
    "max_bytes": MOST,
    "room_bytes": 0,
    "ballast_bytes": 0,
    "free_bytes": None,
    "ahead": True,
    **dict.fromkeys(["wait_s", "idle_s", "stall_s"], PATIENCE_S),
}


def manifest(**sizes):
    return MANIFEST, json.dumps([(f"{name}.img", size) for name, size in sizes.items()]).encode()


def size(kind, count):
    return kind, struct.pack(">Q", count)


def patch(offset, data, length=None):
    return (PATCH, PLACE.pack(offset, length or len(data))), (DATA, data)


def received(stream, *sent):
    """Send these frames to a real receiver, and return its reports.  An END gets the right digest appended."""
    reports, out = {}, frames(TO_DEST)

    def say(event, **fields):
        reports[event] = fields
        if event == "port":
            source = stream.enter_context(socket.create_connection((HOST, fields["port"])))
            source.sendall(TRANSFER + bytes([STREAM]))
            for kind, plain in [(HELLO, b""), *sent]:
                source.sendall(out.seal(kind, plain + out.digest.digest() if kind == END else plain))
            source.shutdown(socket.SHUT_WR)

    receive({**TASK, "directory": str(stream.path)}, lines_of(), say)
    return reports


def test_files_of_every_kind_arrive(stream):
    ahead = [*patch(0, b"early"), *patch(3, b"LY"), size(STORED, 5)]
    growing = [(GROWING, b"pages-1.img"), (DATA, b"pa"), (DATA, b""), (DATA, b"ges"), size(GROWN, 5)]
    reports = received(stream, *ahead, *growing, manifest(a=1, empty=0, b=2), (DATA, b"abb"), size(END, 8))
    assert stream.images() == {
        "ahead.img": b"earLY",
        "pages-1.img": b"pages",
        "a.img": b"a",
        "empty.img": b"",
        "b.img": b"bb",
    }
    assert reports["sealed"]["bytes"] == 8


GROWN_FILE = [(GROWING, b"a.img"), (DATA, b"12345"), size(GROWN, 5)]
REFUSED = {
    "a name that leaves the directory": ([(GROWING, b"sub/../a.img")], "invalid image name"),
    "a size other than was sent": ([*GROWN_FILE[:2], size(GROWN, 6)], "not have the announced size"),
    "a growing file twice": ([*GROWN_FILE, *GROWN_FILE], "received a file twice"),
    "a grown file in the manifest": ([*GROWN_FILE, manifest(a=1)], "names a file twice"),
    "too much in all": ([*GROWN_FILE, manifest(b=MOST - 4)], "101 bytes are announced"),
    "a growing file without an end": ([(GROWING, b"a.img"), (DATA, bytes(MOST + 1))], "more bytes came"),
    "more than the manifest says": ([manifest(a=1), (DATA, b"12")], "more bytes came"),
    "less than the manifest says": ([manifest(a=2), (DATA, b"1"), size(END, 1)], "before all images"),
    "another total": ([manifest(a=1), (DATA, b"1"), size(END, 2)], "before all images"),
    "another digest": ([manifest(a=1), (DATA, b"1"), (END, struct.pack(">Q", 1) + bytes(32))], "before all images"),
    "a seal before the manifest": ([size(END, 0)], "unexpected frame"),
    "memory ahead after an image": ([*GROWN_FILE, *patch(0, b"late")], "unexpected frame"),
    "memory beyond the limit": (patch(MOST - 1, b"12"), "invalid offset or length"),
    "memory of another length": (patch(0, b"12", length=1), "invalid offset or length"),
    "a store beyond the limit": ([*patch(0, b"1"), size(STORED, MOST + 1)], "101 bytes are announced"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_wrong_stream_is_refused_and_leaves_nothing(stream, case):
    sent, words = REFUSED[case]
    with pytest.raises(TransferError, match=words):
        received(stream, *sent)
    assert stream.images() == {}


def test_a_stream_that_ends_early_is_reported_as_cut(stream):
    with pytest.raises(StreamCut):
        received(stream, manifest(a=2), (DATA, b"1"))
    assert stream.images() == {}


def test_memory_that_is_written_only_in_part_fails_the_stream(stream, monkeypatch):
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:1], offset))
    with pytest.raises(TransferError, match="no space is left"):
        received(stream, *patch(0, b"12"))


def test_files_that_grow_count_towards_the_most_files(stream, monkeypatch):
    monkeypatch.setattr(image_files, "MAX_FILES", 1)
    with pytest.raises(TransferError, match="too many files"):
        received(stream, *GROWN_FILE, manifest(b=0))


def test_a_frame_that_is_too_long_is_refused_by_its_header(stream):
    stream.socket.sendall(HEADER.pack(LIMITS[DATA] + 1, DATA))
    stream.socket.shutdown(socket.SHUT_RDWR)
    with pytest.raises(TransferError, match="unexpected frame"):
        stream.dest.receive(DATA)


@pytest.mark.parametrize(
    ("entries", "words"),
    [
        ([], "or of none"),
        ([(f"{n}.img", 0) for n in range(MAX_FILES + 1)], "more than 4096 files"),
        ([("a.img",)], "cannot be read"),
        ([("/a.img", 1)], "invalid image name"),
        ([(7, 1)], "invalid image name"),
        ([("a.img", -1)], "impossible size"),
        ([("a.img", True)], "impossible size"),
        ([("a.img", 1), ("a.img", 1)], "twice"),
        ([("a.img", MOST), ("b.img", 1)], "101 bytes are announced"),
    ],
)
def test_a_wrong_manifest_is_refused(entries, words):
    with pytest.raises(TransferError, match=words):
        check_manifest(json.dumps(entries).encode(), MOST)


def test_a_directory_that_others_can_enter_is_refused(stream):
    stream.path.chmod(0o701)
    with pytest.raises(TransferError, match="used by others"):
        open_directory(str(stream.path))


def test_a_streamed_move_stops_before_it_takes_more_memory_than_is_free():
    memory = MemoryFile(free_bytes=1)
    try:
        memory.check_room()
        with open(memory.append("pages-1.img"), "wb") as file:
            file.write(b"one page")
        with pytest.raises(TransferError, match="too little memory"):
            memory.check_room()
    finally:
        os.close(memory._fd)
