"""No fixed rate, window or poll holds back work that was admitted.  Each test stops the timer or empties the bucket."""

import asyncio
import os

import pytest

from omcore.jobs.runner import streams
from omcore.keys.guard import MessageVerdict
from omcore.protocol import frames, messages, requests
from omcore.protocol.input_window import InputWindow
from omcore.protocol.messages import Rate
from omview.terminal.input_feed import read_piece
from tests.support.engines.kit import WAIT_S, attached, heard, pair, spec

pytestmark = pytest.mark.io
NEVER_S = 3600.0


def allow_only(monkeypatch, rate, count):
    """Let a rate admit so many messages, and no more."""
    monkeypatch.setattr(rate, "_value_", (float(count), 1e-9))


def dropped(*engines):
    return sum(
        count for one in engines for (_, why), count in one.node.guard.dropped.items() if why is MessageVerdict.RATE
    )


async def test_a_long_stream_waits_for_no_timer_and_no_rate(ash, birch, monkeypatch):
    await pair(ash, birch)
    stream = ash.client.run(spec("cat", on="birch"))
    await attached(stream)
    monkeypatch.setattr(streams, "FLUSH_S", NEVER_S)
    allow_only(monkeypatch, Rate.JOB, 20)
    pieces, window, printed = heard(ash, messages.StreamOut, monkeypatch), InputWindow(), 0
    async with asyncio.timeout(WAIT_S):
        while printed < 60 * frames.BULK:
            if isinstance(item := await anext(stream), requests.Output):
                stream.send(requests.Consumed("out", printed := item.offset + len(item.data)))
            elif isinstance(item, requests.InputState):
                window.acknowledge(item.taken, item.typed, item.again)
            while window.numbered and not window.full:
                window.add(bytes(frames.BULK))
                for offset, data in window.take_unsent():
                    stream.send(requests.Input(offset, data))
    assert not dropped(ash, birch)
    assert 20 < len(pieces) < pieces[-1].offset / frames.MAX_DATA


async def test_only_the_streams_of_a_shared_job_and_awaited_answers_are_free(ash, birch, monkeypatch):
    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sleep", "600", detach=True)))
    for rate in (Rate.JOB, Rate.TALK):
        allow_only(monkeypatch, rate, 2)
    for message in (
        messages.StreamOut(job, 0, 0, "out", 0, b"x"),
        messages.StreamAck(job, "out", 1),
        messages.Answer(1, b""),
    ):
        before = dropped(ash)
        for _ in range(10):
            ash.node.packets._take(birch.node.me, messages.PEER.encode(message))
        assert dropped(ash) >= before + 8


def test_a_busy_pipe_is_read_in_large_pieces(monkeypatch):
    reader, writer = os.pipe()
    read = os.read

    def refilled(fd, size):
        data = read(fd, size)
        os.write(writer, bytes(len(data)))
        return data

    os.write(writer, bytes(frames.MAX_DATA))
    with monkeypatch.context() as patch:
        patch.setattr(os, "read", refilled)
        size = len(read_piece(reader))
    os.close(reader)
    os.close(writer)
    assert 2 * frames.MAX_DATA < size <= frames.BULK
