"""What a source puts into the stream, and which changes of its files it notices."""

import base64
import json
import os
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from omcore.transfer import page_server
from omcore.transfer import send as sending
from omcore.transfer.frames import DATA, GROWING, GROWN, MANIFEST, MAX_EXTRA, READY, TO_SOURCE, TransferError
from omcore.transfer.send import send, send_files, send_growing
from tests.transfer.kit import HOST, KEY, PATIENCE_S, TRANSFER, frames, lines_of, quiet

PAGE = os.sysconf("SC_PAGE_SIZE")


def grown(size):
    return GROWN, struct.pack(">Q", size)


def test_a_file_that_was_sent_early_is_not_sent_again(stream):
    opened = [(name, stream.file(name, name[:1].encode())) for name in ("a.img", "pages-1.img", "b.img")]
    send_files(stream.outgoing, opened, {"pages-1.img": 1})
    assert stream.arrived() == [(MANIFEST, json.dumps([("a.img", 1), ("b.img", 1)]).encode()), (DATA, b"ab")]


@pytest.mark.parametrize(
    ("early", "words"),
    [({"a.img": 3}, "written to after it had been sent"), ({"b.img": 4}, "not an image of this job")],
)
def test_an_early_file_must_be_what_the_dump_left(stream, early, words):
    with pytest.raises(TransferError, match=words):
        send_files(stream.outgoing, [("a.img", stream.file("a.img", b"four"))], early)
    assert stream.arrived() == []


def test_only_regular_files_are_sent(stream):
    with pytest.raises(TransferError, match="not a regular file"):
        send_files(stream.outgoing, [("a.img", stream.directory)], {})


def test_a_file_that_shrinks_after_the_manifest_fails_the_stream(stream, monkeypatch):
    fd = stream.file("a.img", b"four")
    monkeypatch.setattr(stream.outgoing.progress, "known", lambda _: os.truncate(stream.path / "a.img", 1))
    with pytest.raises(TransferError, match="became shorter"):
        send_files(stream.outgoing, [("a.img", fd)], {})


def test_growing_files_are_sent_in_their_order_until_the_dump_is_done(stream):
    for number, content in enumerate([b"one", b"", b"three"], 1):
        stream.file(f"pages-{number}.img", content)
    sizes, line = send_growing(stream.outgoing, stream.directory, lines_of({"files": []}, {"seal": None}))
    assert (sizes, line) == ({"pages-1.img": 3, "pages-2.img": 0, "pages-3.img": 5}, {"files": []})
    assert stream.arrived() == [
        *[(GROWING, b"pages-1.img"), (DATA, b"one"), grown(3)],
        *[(GROWING, b"pages-2.img"), grown(0)],
        *[(GROWING, b"pages-3.img"), (DATA, b"three"), grown(5)],
    ]


def test_no_empty_chunk_is_sent(stream):
    stream.outgoing.flush()
    assert stream.arrived() == []


def test_a_late_stop_is_not_taken_for_the_list_of_files(stream):
    assert sending._next_line(stream.source, lines_of({"stop": True}, {"files": []})) == {"files": []}


def test_a_seal_that_is_too_large_is_not_sent(stream):
    stream.file("a.img", b"a")
    extra = base64.b64encode(bytes(MAX_EXTRA + 1))
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor(1) as pool:
        task = {
            "address": listener.getsockname(),
            "transfer": TRANSFER.hex(),
            "key": KEY.hex(),
            "root": None,
            "directory": str(stream.path),
            "stall_s": PATIENCE_S,
            "compress": "off",
            "streamed": False,
            **dict.fromkeys(["ballast_bytes", "expect_bytes", "rate"], 0),
        }
        listener.settimeout(PATIENCE_S)
        sent = pool.submit(send, task, lines_of({"files": ["a.img"], "extra": extra}, {"seal": None}), quiet)
        with listener.accept()[0] as dest:
            dest.sendall(frames(TO_SOURCE).seal(READY, b""))
            with pytest.raises(TransferError, match="beside the images; at most"):
                sent.result(PATIENCE_S)


def command(what, flags=0, pages=0, address=0, image=0x701):
    return struct.pack("<HH4xQQQ", what, flags, pages, address, image)


OPEN, ADD, CLOSE = command(4), command(6, flags=4, pages=1, address=PAGE), command(0x1023)


def serve(stream, said, *lines):
    """Be the page server of a CRIU that says this and no more, or that never connects.  Return the reports."""
    reports = []

    def say(event):
        reports.append(event)
        if event == "serving" and said is not None:
            criu = stream.enter_context(socket.socket(socket.AF_UNIX))
            criu.connect(f"/proc/self/fd/{stream.directory}/memory.sock")
            criu.sendall(said)
            criu.shutdown(socket.SHUT_WR)

    page_server.serve_dump(stream.outgoing, stream.directory, lines_of(*lines), say)
    return reports


def test_the_pages_of_a_streamed_dump_are_sent_and_only_their_list_stays(stream):
    assert serve(stream, OPEN + ADD + b"p" * PAGE + CLOSE) == ["serving", "served"]
    assert stream.arrived() == [(GROWING, b"pages-1.img"), (DATA, b"p" * PAGE), grown(PAGE)]
    assert list(stream.images()) == ["pagemap-7.img"]


@pytest.mark.parametrize(
    ("said", "lines"),
    [(OPEN + ADD[:5], []), (OPEN + ADD + b"half", []), (OPEN + ADD + bytes(PAGE) + CLOSE, [{"stop": True}])],
    ids=["a cut command", "a cut page", "stopped by the engine"],
)
def test_a_dump_that_breaks_off_completes_no_image(stream, said, lines):
    assert serve(stream, said, *lines) == ["serving", "served"]
    assert (stream.arrived(), stream.images()) == ([(GROWING, b"pages-1.img")], {})


def test_the_engine_can_end_the_wait_for_a_dump(stream, monkeypatch):
    monkeypatch.setattr(page_server, "ALIVE_S", 0.001)
    assert serve(stream, None, {"stop": True}) == ["serving", "served"]


def test_a_command_that_is_not_understood_fails_the_stream(stream):
    with pytest.raises(TransferError, match="unknown way"):
        serve(stream, OPEN + command(6, flags=1, pages=1))
