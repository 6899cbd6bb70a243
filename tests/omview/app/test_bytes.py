"""What really goes to a terminal: no colours where the viewer wants none, and little when little changes."""

from __future__ import annotations

import os
import re
import signal

import pytest

from tests.omview.app.terminalkit import Terminal


def colours(data: bytes) -> list[bytes]:
    """The SGR sequences that set a colour."""
    found = []
    for codes in re.findall(rb"\x1b\[([\d;:]*)m", data):
        numbers = [int(code) for code in re.split(rb"[;:]", codes) if code]
        if any(30 <= n <= 38 or 40 <= n <= 48 or 90 <= n <= 107 for n in numbers):
            found.append(codes)
    return found


@pytest.mark.long
@pytest.mark.slow
def test_with_no_color_not_one_colour_is_sent() -> None:
    terminal = Terminal(NO_COLOR="1")
    terminal.until("? help")
    terminal.press("3")
    terminal.until("talk.mp4")
    terminal.press("m")
    terminal.until("Yes, move it")
    terminal.press("n")
    terminal.until("4 threads")
    terminal.press("q")
    assert terminal.close() == 0
    assert colours(terminal.data) == []
    assert b"\x1b[7m" in terminal.data or b";7m" in terminal.data  # the cursor row is still seen


@pytest.mark.long
@pytest.mark.slow
def test_sixteen_colours_are_enough_for_a_plain_terminal() -> None:
    terminal = Terminal(TERM="xterm")
    terminal.until("? help")
    terminal.press("q")
    assert terminal.close() == 0
    assert colours(terminal.data)
    assert b"38;2;" not in terminal.data
    assert b"38;5;" not in terminal.data


@pytest.mark.long
@pytest.mark.slow
def test_the_whole_screen_is_drawn_after_fg() -> None:
    terminal = Terminal()
    terminal.until("? help")
    terminal.process.send_signal(signal.SIGTSTP)
    os.waitid(os.P_PID, terminal.process.pid, os.WSTOPPED)
    terminal.process.send_signal(signal.SIGCONT)
    terminal.until("1 Cluster")
    terminal.press("q")
    assert terminal.close() == 0
