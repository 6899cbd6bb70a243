"""Measures one part of a benchmark with the omview that this Python imports, and writes its figures to a file.

python -m tools.bench.one_part FILE PART BENCHMARK [ARGUMENT...]

A benchmark is a module whose `parts()` reads its arguments from `sys.argv`, and returns the parts that they ask for.
"""

from __future__ import annotations

import importlib
import json
import sys
from dataclasses import asdict
from pathlib import Path
from types import ModuleType

from tools.bench.judge import Number
from tools.bench.lab import Unavailable, exit_on_sigterm

UNAVAILABLE = 3  # an exit status


def load(benchmark: str, *arguments: str) -> ModuleType:
    """Import a benchmark, and give it its command line."""
    sys.argv[:] = f"python -m tools.bench {benchmark}", *arguments
    return importlib.import_module(f"tools.bench.{benchmark.replace('-', '_')}")


def read(file: Path) -> list[Number]:
    """Return the figures that a part has written, also if it broke off."""
    return [Number(**json.loads(line)) for line in file.read_text().splitlines()]


def main() -> int:
    """Measure the part."""
    file, part, *words = sys.argv[1:]
    exit_on_sigterm()
    with open(file, "w") as out:
        try:
            for number in load(*words).parts()[part]():
                print(json.dumps(asdict(number)), file=out, flush=True)
        except Unavailable as reason:
            print(f"{part}: not measured: {reason}")
            return UNAVAILABLE
    return 0


if __name__ == "__main__":
    sys.exit(main())
