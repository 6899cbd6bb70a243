"""File work of the event loop while its server hangs."""

import asyncio
import os
import threading

import pytest

from omcore.common import file_server
from omcore.common.file_server import Stalled, bounded, deferred
from omcore.jobs.home.home_streams import Terminal

pytestmark = pytest.mark.io


@pytest.fixture
def back(tmp_path):
    """Set when the server answers again."""
    with file_server.watching([str(tmp_path)]):
        yield (event := threading.Event())
        event.set()


async def test_nothing_overtakes_what_hangs_and_what_was_refused_never_happens(back):
    done = []
    with pytest.raises(Stalled):
        bounded(lambda: back.wait() and done.append("late"))()
    deferred(done.append)("queued")
    with pytest.raises(Stalled):
        bounded(done.append)("refused")
    with pytest.raises(Stalled):
        await file_server.answers(0.01)
    await asyncio.to_thread(bounded(done.append), "in a thread")
    back.set()
    await file_server.answers(60)
    bounded(done.append)("next")
    assert done == ["in a thread", "late", "queued", "next"]


async def test_earlier_work_does_not_count_as_a_fresh_answer(back, monkeypatch):
    monkeypatch.setattr(file_server, "WAIT_S", 0.01)
    monkeypatch.setattr(os, "statvfs", lambda _: back.wait())
    deferred((cached := threading.Event()).wait)()
    asyncio.get_running_loop().call_soon(cached.set)
    with pytest.raises(Stalled):
        await file_server.answers(0.3)


@pytest.mark.parametrize("way", [bounded, deferred])
def test_an_error_of_a_server_that_answers_reaches_the_caller(back, tmp_path, way):
    with pytest.raises(FileNotFoundError):
        way(os.stat)(tmp_path / "none")


@pytest.mark.parametrize("call", ["pwrite", "pread"])
async def test_output_is_shown_once_wherever_the_stall_begins(back, tmp_path, monkeypatch, call):
    class Viewer:
        seen = b""

        def write(self, message):
            self.seen += message.data

    terminal, real = Terminal(tmp_path, 1 << 20), getattr(os, call)
    terminal.attach(viewer := Viewer(), (0, 0, 0))
    monkeypatch.setattr(os, call, lambda *words: back.wait() and real(*words))
    with pytest.raises(Stalled):  # noqa: PT012
        terminal.deliver("out", 0, b"one")
        terminal.deliver("out", 3, b"two")
    back.set()
    await file_server.answers(60)
    terminal.deliver("out", 0, b"one")
    terminal.feed_all()
    terminal.close()
    assert viewer.seen == (tmp_path / "out").read_bytes() == b"one"
