"""The child that carries pages of a lazy move, between two pods that are played by the test."""

from __future__ import annotations

import os
import select
import shutil
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.transfer.frames import CLOSE, PAGES, TO_DEST, TO_SOURCE, Frames, TransferConnection, TransferError
from omcore.transfer.lazy_pages import CLOSED_S, SILENT_S, SOCKET, carry_pages

pytestmark = pytest.mark.io

SECRET, TRANSFER = bytes(32), bytes(16)


class Carried:
    """`pod` is the pod's end, `other` the other node's, at `door` the pod hears that no pages will come."""

    def __init__(self, directory: Path) -> None:
        self.door = socket.socket(socket.AF_UNIX)
        self.door.bind(str(directory / SOCKET))
        self.door.listen()
        with socket.create_server(("127.0.0.1", 0)) as server:
            there = socket.create_connection(server.getsockname())
            here, _ = server.accept()
        self.other = TransferConnection(
            there, Frames(SECRET, TRANSFER, TO_DEST), Frames(SECRET, TRANSFER, TO_SOURCE), 10
        )
        self._kept = there
        self.pod, pods = socket.socketpair()
        for end in (self.pod, self.door):
            end.settimeout(CLOSED_S + 10)
        link = TransferConnection(here, Frames(SECRET, TRANSFER, TO_SOURCE), Frames(SECRET, TRANSFER, TO_DEST), 10)
        carry_pages(link, pods, str(directory))
        here.close()
        pods.close()

    def close(self) -> None:
        for end in (self.pod, self.door, self._kept):
            end.close()
        os.wait()


@pytest.fixture
def carried() -> Iterator[Carried]:
    directory = Path(tempfile.mkdtemp(prefix="omcarry"))
    made = Carried(directory)
    yield made
    made.close()
    shutil.rmtree(directory)


def test_bytes_go_both_ways_until_both_have_closed(carried: Carried) -> None:
    carried.pod.sendall(b"which pages?")
    assert bytes(carried.other.receive(PAGES)[1]) == b"which pages?"
    carried.other.send(PAGES, b"these")
    assert carried.pod.recv(100) == b"these"
    carried.pod.shutdown(socket.SHUT_WR)
    assert carried.other.receive(CLOSE)[0] == CLOSE
    carried.other.send(CLOSE)
    assert carried.pod.recv(100) == b""
    carried.door.settimeout(0)
    with pytest.raises(BlockingIOError):
        carried.door.accept()


def test_a_pod_that_waits_although_the_other_has_closed_is_told(carried: Carried) -> None:
    assert CLOSED_S < SILENT_S / 10
    carried.other.send(PAGES, b"half of what was ask")
    carried.other.send(CLOSE)
    told, _ = carried.door.accept()
    assert carried.pod.recv(100) == b"half of what was ask"  # and only then is its stream closed
    told.close()
    assert carried.pod.recv(100) == b""


def test_a_pod_that_breaks_off_is_missed_at_the_other_node(carried: Carried) -> None:
    carried.other.send(PAGES, b"never read")
    while not select.select([carried.pod], [], [], 1)[0]:
        pass
    carried.pod.close()  # with something unread: its peer gets an error and no end
    with pytest.raises(TransferError, match="cut"):
        carried.other.receive(PAGES, CLOSE)
