"""Runs one benchmark: `python -m tools.bench NAME [ARGUMENT...]`.

Exits with 1 if a figure is clearly worse than the last release's or its rival's, and with 2 if a measurement broke off.
"""

from __future__ import annotations

import argparse
import sys

from tools.bench import compare, one_part

NAMES = """
    promises balance caches checkpoint files gossip keys loss migrate net net-home queue saved shares spread
""".split()


def main() -> int:
    """Return the exit status of the benchmark, which reads its own arguments."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench", description=__doc__)
    parser.add_argument("name", nargs="?", default="promises", choices=NAMES, help="default: %(default)s")
    words = parser.parse_args(sys.argv[1:2]).name, *sys.argv[2:]
    benchmark = one_part.load(*words)
    return compare.run(words, benchmark.parts(), getattr(benchmark, "TODAY_ONLY", ()))


if __name__ == "__main__":
    sys.exit(main())
