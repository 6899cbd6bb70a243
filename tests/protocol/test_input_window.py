"""A job gets its input once and in order, whatever is lost on the way."""

import random

import pytest

from omcore.protocol.frames import BULK, PIPE_WINDOW
from omcore.protocol.input_window import InputWindow


def window_with(data, offset):
    window = InputWindow()
    window.add(data)
    window.connected(offset)
    return window


@pytest.mark.parametrize("seed", range(30))
def test_input_survives_losses_and_restarts(seed):
    rng = random.Random(seed)
    first = taken = rng.choice([0, 7, 1 << 40])
    window, read, received = window_with(b"", first), bytearray(), bytearray()

    def send(loss):
        for offset, data in window.take_unsent():
            assert 0 < len(data) <= BULK
            assert offset >= first + len(received)
            assert data == read[offset - first : offset - first + len(data)]
            if offset == first + len(received) and rng.random() >= loss:
                received.extend(data)

    for _ in range(200):
        step, typed = rng.choice(["read", "read", "send", "report", "reconnect", "restart"]), first + len(received)
        if step == "read" and not window.full:
            window.add(data := rng.randbytes(rng.choice([1, 100, BULK])))
            read += data
        elif step == "send":
            send(loss=0.3)
        elif step == "report":
            taken, again = rng.randint(taken, typed), rng.random() < 0.5
            assert window.acknowledge(taken, typed, again) == again
        elif step == "reconnect":
            window.connected(typed)
        elif step == "restart":
            del received[taken - first :]
            window.connected(rng.choice([-1, taken]))
        assert window.end == first + len(read)
        assert window.full == (window.end - taken > PIPE_WINDOW - BULK)
    window.connected(first + len(received))
    send(loss=0)
    assert received == read
    assert window.take_unsent() == []


def test_early_input_waits_for_its_offset():
    window = window_with(b"abc", -1)
    assert not window.acknowledge(0, -1, True)
    assert window.acknowledge(10, 10, False)
    assert window.take_unsent() == [(10, b"abc")]


def test_input_continues_after_that_of_another_terminal():
    window = window_with(b"abc", 0)
    window.acknowledge(0, 20, False)
    window.add(b"d")
    assert window.take_unsent() == [(20, b"d")]


def test_acknowledged_input_is_never_sent_again():
    window = window_with(b"abc", 0)
    window.acknowledge(2, 2, False)
    assert not window.acknowledge(1, 1, True)
    assert window.take_unsent() == [(2, b"c")]
