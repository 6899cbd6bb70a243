"""What is typed at a deputy's terminal reaches the adopted job once, and unchanged."""

import os
import tty

import pytest

from omcore.protocol import pieces
from omcore.shim import keyboard
from tests.shim.kit import readable

FIRST = (1).to_bytes(4, "little")


@pytest.fixture
def keys(tty_relay, clock):
    clock.give_to(keyboard)
    return keyboard.Keyboard(tty_relay.pty, tty_relay.streams["tty"], 0, tty_relay.pty.pack())


def test_the_mode_is_repeated_until_the_deputy_has_it(keys, clock):
    sent = []
    for _ in range(2):
        clock.sleep(keys.look(False, sent.append) / 1000)
    assert not keys.settled()
    keys.answered(pieces.pack(pieces.KEYS, 0, pieces.MORE, FIRST), ended=False)
    assert keys.look(False, sent.append) is None
    assert len(sent) == 2
    assert keys.settled()


@pytest.mark.parametrize("raw", [False, True])
def test_repeated_keys_are_typed_once(keys, tty_relay, raw):
    if raw:
        tty.setraw(tty_relay.pty.slave)
    for offset, typed in ((0, b"a\x7f"), (0, b"a\x7f"), (2, b"b\n")):
        keys.answered(pieces.pack(pieces.KEYS, offset, pieces.MORE, FIRST + typed), ended=False)
    got = b""
    while not got.endswith(b"\n"):
        got += os.read(readable(tty_relay.pty.slave), 100)
    assert got == b"a\x7fb\n"


@pytest.mark.parametrize("piece", [b"", pieces.pack(pieces.KEYS, 0), pieces.pack(5, 0, pieces.MORE, FIRST + b"x\n")])
def test_other_pieces_type_nothing(keys, piece):
    keys.answered(piece, ended=False)
    assert keys.typed == 0
