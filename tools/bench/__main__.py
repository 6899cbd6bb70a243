"""Runs one benchmark: `python -m tools.bench NAME [ARGUMENT...]`."""

from __future__ import annotations

import argparse
import importlib
import sys

NAMES = "promises balance caches checkpoint gossip keys loss migrate net net-home queue saved shares spread".split()


def main() -> int:
    """Return the exit status of the benchmark, which reads its own arguments."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench", description=__doc__)
    parser.add_argument("name", nargs="?", default="promises", choices=NAMES, help="default: %(default)s")
    name = parser.parse_args(sys.argv[1:2]).name
    sys.argv[:2] = [f"{parser.prog} {name}"]
    status: int = importlib.import_module(f"tools.bench.{name.replace('-', '_')}").main()
    return status


if __name__ == "__main__":
    sys.exit(main())
