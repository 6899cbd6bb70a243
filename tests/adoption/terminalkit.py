"""Interactive shells of several kinds, each of which leads a terminal of its own."""

import asyncio
import os
import re
import signal
import sys

from omcore.host.linux import procfs
from tests.support.lab.cluster import Screen

START = {"bash": "bash --norc", "zsh": "zsh -f", "fish": "fish", "dash": "dash"}
_WINDOW = """
import os, signal, sys
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.closerange(3, 1024)
usual = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
words = ["script", "-qec", f"exec {sys.argv[1]} -i", "/dev/null"]
os.execvpe("script", words, {**usual, "HOME": os.getcwd(), "XDG_RUNTIME_DIR": os.getcwd(), "SHELL": "/bin/sh"})
"""


class Terminal(Screen):
    """A window, which `script` plays, with a shell whose home and working directory is `place`."""

    def __init__(self, name, place):
        (place / ".local/share/fish/generated_completions").mkdir(parents=True, exist_ok=True)  # or fish makes them
        super().__init__([sys.executable, "-c", _WINDOW, START[name]], cwd=place)
        self._asked = 0

    @property
    def shell(self):
        """The shell's PID."""
        return procfs.children(self.pid)[0]

    async def see(self, pattern):
        return await asyncio.to_thread(self.wait, pattern, 30.0)

    async def works(self):
        """Wait until the shell has run a command."""
        self._asked += 1
        self.type(f"echo wor''ks{self._asked}\n")
        await self.see(f"works{self._asked}")

    async def start(self, line):
        """Type a command that prints "ready" and its PID; return that."""
        self.type(f"{line}\n")
        return int(re.search(r"ready (\d+)", await self.see(r"ready \d+\s"))[1])

    async def ended(self):
        return await asyncio.to_thread(self.status)

    def hang_up(self):
        """Close the window."""
        os.kill(self.pid, signal.SIGKILL)
