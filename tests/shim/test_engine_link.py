"""What the shim sends to its engine, and in which order."""

import os
import socket

import pytest

from omcore.protocol import frames
from omcore.shim.answers import PodState
from omcore.shim.engine_link import EngineConnection, call_in
from tests.shim.kit import frames_on, readable

STATE = PodState()


class Line:
    def __init__(self, stack):
        self.engine, shim = map(stack.enter_context, socket.socketpair())
        self.engine.setblocking(False)
        shim.setblocking(False)
        shim.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 15)
        self.link = EngineConnection(shim.fileno())

    def send(self, relay, stopped=0, status=None, quiet=False):
        return self.link.send(relay, stopped=stopped, status=status, quiet=quiet)

    def kinds(self, relay, **state):
        assert not self.send(relay, **state)
        return [kind for kind, _ in frames_on(self.engine)]


@pytest.fixture
def line(stack):
    line = Line(stack)
    line.link.greet(STATE)
    assert line.kinds(None) == [frames.K_STATE]
    return line


@pytest.mark.parametrize("value", [[], {"id": 1}, {"op": "dump"}, {"op": 3, "id": 1}])
def test_a_call_needs_a_name_and_a_number(value):
    with pytest.raises(frames.FrameError, match="not a call"):
        call_in(frames.pack(value))


def test_nothing_is_sent_before_the_state(stack, relay):
    relay.streams["out"].append(b"early")
    assert Line(stack).kinds(relay) == []


def test_a_copy_that_has_not_resumed_sends_no_output(line, relay):
    relay.streams["out"].append(b"text")
    assert line.kinds(relay, quiet=True) == []
    assert line.kinds(relay) == [frames.K_OUT]


def test_the_end_is_told_once_and_after_all_output(line, relay):
    relay.streams["out"].append(b"text")
    assert line.kinds(relay, status=0) == [frames.K_OUT]
    relay.close_job_ends()
    relay.drain()
    assert line.kinds(relay, status=0) == [frames.K_OUT_EOF, frames.K_OUT_EOF, frames.K_ENDED]
    assert line.kinds(relay, status=0) == []


def test_a_stop_is_told_once(line, relay):
    assert line.kinds(relay, stopped=19) == [frames.K_STOPPED]
    assert line.kinds(relay, stopped=19) == []


def test_the_screen_is_sent_before_the_stop(line, tty_relay):
    os.write(tty_relay.pty.slave, b"restored")
    readable(tty_relay.pty.master)
    assert line.kinds(tty_relay, stopped=20) == [frames.K_OUT, frames.K_STOPPED]


def test_a_slow_engine_does_not_block_the_shim_and_gets_every_byte(line, relay):
    text, splitter, got = bytes(range(256)) * 3000, frames.Splitter(), []
    relay.streams["out"].append(text)
    assert line.send(relay)
    more = True
    while more:
        got += splitter.feed(line.engine.recv(1 << 20))
        more = line.send(relay)
    got += splitter.feed(line.engine.recv(1 << 20))
    assert b"".join(payload[frames.OUT.size :] for _, payload in got) == text
