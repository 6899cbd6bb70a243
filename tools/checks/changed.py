"""`make test-changed`: prints the tests of the folders that a change touches, one path on each line.

The change is all that differs from where this branch has left the commit in the argument, committed or not.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
_WHOLE_MOVES = ("tests/pods", "tests/moves", "tests/kinds")
_FURTHER_TESTS = {
    "omcore/capture/": _WHOLE_MOVES,
    "omcore/shim/": _WHOLE_MOVES,
    "omview/": ("tests/omview",),
    "omview/batch/": ("tests/slurm",),
    "omview/cli/slurm/": ("tests/slurm",),
    "tools/": ("tests/tools",),
    "docs/": ("tests/test_manual.py",),
    "docs/guide/": ("tests/e2e/test_guide.py",),
}
"""For the paths that begin so: their tests, besides the folder of `tests` that has their name."""


def changed_files(base: str, clone: Path = ROOT) -> list[str]:
    """Return the changed, deleted and new files.  A file that was moved counts under both names."""
    tracked = ["diff", "-z", "--name-only", "--no-renames", "--merge-base", base]
    new = ["ls-files", "-z", "--others", "--exclude-standard"]
    listings = [subprocess.check_output(["git", *words], cwd=clone, text=True) for words in (tracked, new)]
    return sorted(name for listing in listings for name in listing.split("\0") if name)


def chosen_for(file: str) -> set[str]:
    """Return the folders and files of tests for one changed file."""
    chosen = {path for start, paths in _FURTHER_TESTS.items() if file.startswith(start) for path in paths}
    match Path(file).parts:
        case ("omcore" | "tests", folder, _, *_) if any(ROOT.glob(f"tests/{folder}/**/test_*.py")):
            chosen.add(f"tests/{folder}")
        case ("tests", name) if name.startswith("test_") and (ROOT / file).exists():
            chosen.add(file)
    return chosen


def main(base: str) -> None:
    """Print the tests, and tell on standard error which they are, and which code has none."""
    chosen = {file: chosen_for(file) for file in changed_files(base)}
    for file, tests in chosen.items():
        if file.endswith(".py") and not tests:
            print(f"{file} has no folder of tests; make test-rest runs them all", file=sys.stderr)
    if not any(chosen.values()):
        print(f"no folder of tests belongs to the changes since {base}", file=sys.stderr)
    for path in sorted(set().union(*chosen.values())):
        print(f"testing {path}", file=sys.stderr)
        print(path)


if __name__ == "__main__":
    main(sys.argv[1])
