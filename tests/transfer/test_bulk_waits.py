"""A sender that is held up for longer than its pause still finishes."""

import os
import socket
import threading

import pytest

from omcore.transfer import send
from omcore.transfer.compression import Packer
from omcore.transfer.connect import Lines
from omcore.transfer.frames import TO_DEST, Frames, TransferConnection
from omcore.transfer.rate import Rate
from omcore.transfer.reports import Progress

pytestmark = pytest.mark.io


@pytest.mark.slow
def test_a_pause_that_is_over_before_it_begins_does_not_last_for_ever(tmp_path, monkeypatch):
    monkeypatch.setattr(send, "_LOOK_S", 1e-9)
    for number in (1, 2):
        (tmp_path / f"pages-{number}.img").touch()
    directory, done = os.open(tmp_path, os.O_RDONLY), threading.Event()

    def transfers(ours, theirs):
        frames = Frames(bytes(32), bytes(16), TO_DEST)
        link = TransferConnection(ours, frames, frames, 10)
        outgoing = send.Outgoing(link, Packer("off", b""), Rate(0, 0), Progress("source.ship", 0, print))
        for _ in range(5000):
            (lines := Lines()).put({"files": []})
            send.send_growing(outgoing, directory, lines)
            theirs.recv(4096)
        done.set()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        ours, theirs = socket.create_connection(listener.getsockname()), listener.accept()[0]
    with ours, theirs:
        threading.Thread(target=transfers, args=(ours, theirs), daemon=True).start()
        assert done.wait(20)
    os.close(directory)
