"""Run a terminal program in a pty and measure what it costs while it refreshes by itself.

usage: tui_cost.py [--secs 20] [--warm 6] [--rows 50] [--cols 160] [--keys KEYS] -- COMMAND...
Prints one JSON object: CPU in percent of one core (the command and all its descendants), PSS, and bytes written to
the terminal a second.  Nothing that started the command is counted: in a lab's host it is to be run there.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import pty
import select
import signal
import struct
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass

TICKS = os.sysconf("SC_CLK_TCK")
END_S = 5.0
"""How long a program may take to end when it is asked to."""


@dataclass(frozen=True, slots=True)
class Cost:
    """What the program cost."""

    cpu_percent: float
    pss_mib: float
    bytes_per_s: float


def tree(root: int) -> list[int]:
    """A process and all its descendants."""
    children: dict[int, list[int]] = {}
    for entry in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{entry}/stat") as file:
            children.setdefault(int(file.read().rsplit(")", 1)[1].split()[1]), []).append(int(entry))
    found = [root]
    for pid in found:
        found += children.get(pid, [])
    return found


def cpu_seconds(pids: list[int]) -> float:
    """CPU time of these processes so far, with that of children they have reaped."""
    total = 0
    for pid in pids:
        with suppress(OSError), open(f"/proc/{pid}/stat") as file:
            total += sum(map(int, file.read().rsplit(")", 1)[1].split()[11:15]))
    return total / TICKS


def pss_mib(pids: list[int]) -> float:
    """Proportional share of memory of these processes."""
    total = 0
    for pid in pids:
        with suppress(OSError), open(f"/proc/{pid}/smaps_rollup") as file:
            total += sum(int(line.split()[1]) for line in file if line.startswith("Pss:"))
    return total / 1024


class Terminal:
    """The master's end: reads all that the program draws."""

    def __init__(self, fd: int, pid: int) -> None:
        self._fd = fd
        self.pid = pid
        self.written = 0

    def pump(self, end: float, text: str = "") -> bool:
        """Read until this moment, or until `text` is drawn; False when the program has ended."""
        seen = b""
        while (left := end - time.monotonic()) > 0:
            if not select.select([self._fd], [], [], left)[0]:
                continue
            try:
                data = os.read(self._fd, 65536)
            except OSError:
                return False
            if not data:
                return False
            self.written += len(data)
            if text:
                seen += data
                if text.encode() in seen:
                    return True
        return True

    def press(self, key: str) -> None:
        """Type something."""
        with suppress(OSError):
            os.write(self._fd, key.encode())


@contextmanager
def in_terminal(command: list[str], size: tuple[int, int] = (50, 160)) -> Iterator[Terminal]:
    """The command in a terminal of its own; it is asked to end with the block, and has to."""
    pid, fd = pty.fork()
    if pid == 0:
        os.environ.update(TERM="xterm-256color", COLORTERM="truecolor", LANG="C.UTF-8")
        os.execvp(command[0], command)
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", *size, 0, 0))
    terminal = Terminal(fd, pid)
    try:
        yield terminal
    finally:
        with suppress(OSError):
            os.kill(pid, signal.SIGTERM)
        terminal.pump(time.monotonic() + END_S)
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
        os.close(fd)
        os.waitpid(pid, 0)


def measure(
    command: list[str], secs: float, warm: float, size: tuple[int, int] = (50, 160), keys: str = ""
) -> Cost | None:
    """Run the command, warm up, press keys, measure, end it; None when it ended by itself before."""
    with in_terminal(command, size) as terminal:
        alive = terminal.pump(time.monotonic() + warm)
        for key in keys:
            terminal.press(key)
            alive = alive and terminal.pump(time.monotonic() + 0.5)
        before, written, begun = cpu_seconds(tree(terminal.pid)), terminal.written, time.monotonic()
        if not (alive and terminal.pump(begun + secs)):
            return None
        took = time.monotonic() - begun
        pids = tree(terminal.pid)
        cpu = 100 * (cpu_seconds(pids) - before) / took
        return Cost(round(cpu, 2), round(pss_mib(pids), 1), (terminal.written - written) // took)


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--secs", type=float, default=20)
    parser.add_argument("--warm", type=float, default=6)
    parser.add_argument("--rows", type=int, default=50)
    parser.add_argument("--cols", type=int, default=160)
    parser.add_argument("--keys", default="", help="pressed after the warm-up, half a second apart")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    asked = parser.parse_args()
    command = asked.command[1:] if asked.command[:1] == ["--"] else asked.command
    if not command:
        parser.error("which command?")
    cost = measure(command, asked.secs, asked.warm, (asked.rows, asked.cols), asked.keys)
    if cost is None:
        print("the command ended early", file=sys.stderr)
        return 1
    print(json.dumps(asdict(cost)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
