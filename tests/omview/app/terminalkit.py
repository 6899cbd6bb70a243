"""Runs the app on a real terminal."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import sys
import termios
from pathlib import Path

ROOT = Path(__file__).parents[3]
PROGRAM = """
from omcore.types import replace
from tests.support import demo
from omview.app import OmView, run_app
still = demo.view(moves=demo.MOVES[1:], jobs=tuple(j for j in demo.JOBS if j.state != "moving"))
raise SystemExit(run_app(OmView(demo.DemoClient(still), clock=demo.clock)))
"""


class Terminal:
    """A pty with the program in it; `until` reads up to a word."""

    def __init__(self, program: str = PROGRAM, **environ: str) -> None:
        self.data = b""
        self._main, side = pty.openpty()
        fcntl.ioctl(side, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        keep = {name: value for name, value in os.environ.items() if name not in {"NO_COLOR", "COLORTERM"}}
        self.process = subprocess.Popen(
            [sys.executable, "-c", program], stdin=side, stdout=side, stderr=side, cwd=ROOT,
            env={**keep, "TERM": "xterm-256color", "LANG": "C.UTF-8", "PYTHONPATH": str(ROOT), **environ},
            start_new_session=True,
        )  # fmt: skip
        os.close(side)

    def until(self, word: str) -> None:
        """Read until the word has come; what came before it counts no more."""
        seen = b""
        while word.encode() not in re.sub(rb"\x1b\[[\d;:?]*[a-zA-Z]", b"", seen):
            assert select.select([self._main], [], [], 30)[0], seen[-500:]
            got = os.read(self._main, 65536)
            seen += got
            self.data += got

    def press(self, key: str) -> None:
        """Send a key."""
        os.write(self._main, key.encode())

    def close(self) -> int:
        """Wait for the program's own end."""
        while True:
            try:
                if not (got := os.read(self._main, 65536)):
                    break
            except OSError:
                break
            self.data += got
        self.echoes = bool(termios.tcgetattr(self._main)[3] & termios.ECHO)
        os.close(self._main)
        return self.process.wait(30)
