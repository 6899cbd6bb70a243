"""How long a command takes in a terminal until it ends, or until it has drawn a text: each time, in seconds.

usage: python -m tools.bench.how_long [--times 9] [--keys KEYS] [--until TEXT] -- COMMAND...
"""

from __future__ import annotations

import argparse
import sys
import time

from tools.bench.tui_cost import in_terminal

MOST_S = 30.0


def how_long(command: list[str], until: str = "", keys: str = "") -> float:
    """Seconds from its start; as long as it may take at most where the text does not come."""
    begun = time.monotonic()
    with in_terminal(command) as terminal:
        terminal.press(keys)
        alive = terminal.pump(begun + MOST_S, until)
        return time.monotonic() - begun if alive or not until else MOST_S


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=9)
    parser.add_argument("--until", default="", metavar="TEXT")
    parser.add_argument("--keys", default="", help="typed at once")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    asked = parser.parse_args()
    command = asked.command[1:] if asked.command[:1] == ["--"] else asked.command
    if not command:
        parser.error("which command?")
    print(*(f"{how_long(command, asked.until, asked.keys):.3f}" for _ in range(asked.times)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
