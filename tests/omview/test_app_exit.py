"""The app leaves terminal and engine in order, however it is ended."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

pytestmark = pytest.mark.io

ENTERED, LEFT = b"\x1b[?1049h", b"\x1b[?1049l"
DRAWN = b"Cluster"


class Terminal:
    """A terminal with the app in it, an engine inside; not its controlling one, so no signal comes when it goes."""

    def __init__(self, place: Path) -> None:
        self.ours, theirs = pty.openpty()
        env = {**os.environ, "TERM": "xterm-256color", "HOME": str(place)}
        env |= {f"XDG_{name}": str(place / name.lower()) for name in ("STATE_HOME", "CONFIG_HOME", "RUNTIME_DIR")}
        words = [sys.executable, "-P", "-m", "omview"]
        self.app = subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs, env=env, start_new_session=True)
        os.close(theirs)
        self.seen = b""

    def read(self, until: bytes) -> None:
        """Read on until this was drawn, or the other end is closed."""
        with suppress(OSError):
            while until not in self.seen and (data := os.read(self.ours, 65536)):
                self.seen += data


@pytest.fixture
def place() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="om-leave-") as directory:
        (Path(directory) / "runtime_dir").mkdir(mode=0o700)
        yield Path(directory)


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM])
def test_a_signal_ends_the_app_and_leaves_the_terminal_as_it_was(place: Path, number: int) -> None:
    terminal = Terminal(place)
    terminal.read(DRAWN)
    assert ENTERED in terminal.seen
    terminal.app.send_signal(number)
    rest = threading.Thread(target=terminal.read, args=(LEFT,))
    rest.start()
    assert terminal.app.wait(60) == 128 + number
    rest.join()
    os.close(terminal.ours)
    assert LEFT in terminal.seen


@pytest.mark.long
def test_an_app_whose_terminal_is_gone_ends_though_no_signal_reaches_it(place: Path) -> None:
    terminal = Terminal(place)
    terminal.read(DRAWN)
    assert terminal.app.poll() is None
    os.close(terminal.ours)
    assert terminal.app.wait(60) == 128 + signal.SIGHUP
