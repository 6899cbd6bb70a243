"""`make test-guards`: takes each guard of `tests/guards.toml` out of a copy of the sources; its tests must notice.

Arguments choose guards by a part of their name.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

import msgspec

ROOT = Path(__file__).parents[2]
TEST_S = 90  # above the tests' own waits, so that they fail by themselves and tidy up
RUN_S = 600
AT_ONCE = 2
ATTACK_CASES = range(1, 45)
IN_LIBZMQ = {2, 4}
"""CURVE itself refuses these attack cases: no line of ours can be taken out."""


class Guard(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One row of the table."""

    name: str
    file: str
    take: str
    put: str
    tests: str
    cases: tuple[int, ...] = ()


def guards() -> list[Guard]:
    """Read the table."""
    return msgspec.toml.decode((ROOT / "tests/guards.toml").read_bytes(), type=dict[str, list[Guard]])["guard"]


def faults_of_table(table: list[Guard]) -> Iterator[str]:
    """Yield each way in which the table no longer fits the sources or the attack cases."""
    guarded = {case for guard in table for case in guard.cases}
    wanted = set(ATTACK_CASES) - IN_LIBZMQ
    for case in sorted(wanted - guarded):
        yield f"attack case {case} has no guard"
    for case in sorted(guarded - wanted):
        yield f"attack case {case} cannot have a guard"
    for guard in table:
        path = ROOT / guard.file
        source = path.read_text() if path.exists() else ""
        if guard.take not in source:
            yield f"{guard.name}: it is not in {guard.file} any more"
            continue
        try:
            compile(source.replace(guard.take, guard.put), guard.file, "exec")
        except SyntaxError as error:  # any test would fail then
            yield f"{guard.name}: without it {guard.file} is not Python: {error.msg}"


def outcome(copy: Path, tests: str) -> str:
    """Run tests in the copy: "passed", "failed", "skipped", or "broken" where they did not get to a result."""
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-x", "--tb=no", f"--timeout={TEST_S}", *tests.split()],
        cwd=copy,
        env={**os.environ, "PYTHONPATH": str(copy)},
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    last = done.stdout.strip().rpartition("\n")[2]
    words = ("failed",) if done.returncode else ("passed", "skipped")
    return next((word for word in words if word in last), "broken")


untouched = cache(outcome)


def complaint(copy: Path, guard: Guard) -> str:
    """Return why this guard is not guarded; "" if its tests pass with it and fail without."""
    path = copy / guard.file
    source = path.read_text()
    if (before := untouched(copy, guard.tests)) != "passed":
        return f"not tried, its tests count as {before} with it in place"
    try:
        _write(path, source.replace(guard.take, guard.put))
        after = outcome(copy, guard.tests)
    finally:
        _write(path, source)
    return "" if after == "failed" else f"without it its tests count as {after}"


def _write(path: Path, source: str) -> None:
    path.write_text(source)
    for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python compares only size and second
        compiled.unlink()


def try_in_copy(waiting: Iterator[Guard]) -> int:
    """Try guards until none is left; returns how many were missed by their tests."""
    missed = 0
    with tempfile.TemporaryDirectory(prefix="omguards") as directory:
        copy = Path(directory)
        copy.chmod(0o755)  # some tests run as other users
        for folder in ("omcore", "omview", "tests", "tools", "docs"):
            shutil.copytree(ROOT / folder, copy / folder)
        shutil.copy(ROOT / "pyproject.toml", copy)
        for guard in waiting:
            why = complaint(copy, guard)
            missed += bool(why)
            print(f"MISSED   {guard.name}: {why}" if why else f"noticed  {guard.name}", flush=True)
    return missed


def main(words: list[str]) -> int:
    """Try the chosen guards; 0 if the loss of each was noticed."""
    table = guards()
    if faults := list(faults_of_table(table)):
        print("tests/guards.toml is out of date:", *faults, sep="\n  ")
        return 1
    chosen = [guard for guard in table if not words or any(word in guard.name for word in words)]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        noticed = len(chosen) - sum(pool.map(try_in_copy, [iter(chosen)] * AT_ONCE))
    print(f"The loss of {noticed} of {len(chosen)} guards was noticed.")
    return 0 if chosen and noticed == len(chosen) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
