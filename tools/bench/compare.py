"""Runs the parts of a benchmark with today's omview and with the last release, in turn, and prints the verdicts."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.released.unpack import LATEST, unpack
from tools.bench import one_part
from tools.bench.judge import ROUNDS, Run, Verdict, judge, line
from tools.bench.lab import PYTHON, ROOT, compile_all, exit_on_sigterm

WORSE, BROKE_OFF = 1, 2  # exit statuses
Measure = Callable[[], tuple[Run, int]]
"""Measures a part once; returns its figures and its exit status."""
_NAMES_IN_RELEASE: dict[str, str] = {}
"""What the last release calls the classes and modules that benchmarks import.  A new release empties this."""


@dataclass(frozen=True, slots=True)
class Build:
    """An installed omview."""

    name: str
    python: str
    directory: Path  # it works in an empty one: saves and parts look at the files there, and `-m` imports from there

    def measure(self, words: Sequence[str], part: str) -> tuple[Run, int]:
        """Measure a part in a new process; `words` are the benchmark's name and arguments."""
        _say(f"{part}: measuring {self.name}")
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        environment.pop("PYTHONPATH", None)  # it could lead the release to today's code
        with tempfile.NamedTemporaryFile() as figures:
            command = self.python, "-m", one_part.__name__, figures.name, part, *words
            child = subprocess.Popen(command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL)
            try:
                child.wait()
            except SystemExit:  # SIGTERM; unlike ^C it may have reached only this process
                child.terminate()
                raise
            finally:
                child.wait()  # it takes its lab down
            return one_part.read(Path(figures.name)), child.returncode


def install_release(place: Path) -> Build | None:
    """Install the last release with today's benchmarks; None without the history of git.

    It keeps its own kits of the tests, which know its inner names.
    """
    if unpack(LATEST, place, "tests") is None:
        return None
    (packages,) = place.glob("lib/*/site-packages")
    shutil.copytree(ROOT / "tools/bench", packages / "tools/bench", ignore=shutil.ignore_patterns("__pycache__"))
    for file in packages.glob("tools/bench/**/*.py"):
        file.write_text(re.sub(r"\w+", lambda word: _NAMES_IN_RELEASE.get(word[0], word[0]), file.read_text()))
    shutil.copy(ROOT / "tests/support/covering.py", packages / "tests/support")  # keeps our libraries visible
    python, command = place / "bin/python", place / "bin/omview"
    command.write_text(f"#!{python}\nimport sys\nfrom omview.__main__ import main\nsys.exit(main())\n")
    command.chmod(0o755)
    (place / "empty").mkdir()
    return Build(f"release {LATEST}", str(python), place / "empty")


def compare(part: str, today: Measure, release: Measure | None) -> tuple[list[Verdict], int]:
    """Measure a part, and again while a figure seems worse; return the verdicts and the exit status."""
    ours: list[Run] = []
    theirs: list[Run] = []
    for turn in range(ROUNDS):
        for measure in (release, today) if turn % 2 else (today, release):  # a drift of the machine meets both
            if measure is None:
                continue
            run, status = measure()
            (ours if measure is today else theirs).append(run)
            if status and measure is today:
                unjudged = [Verdict(number, None, ()) for number in run]
                return unjudged, 0 if status == one_part.UNAVAILABLE else BROKE_OFF
            if status:
                print(f"{part}: the release broke off, so it judges only the figures that it gave", flush=True)
        verdicts = judge(ours, theirs)
        if not (suspects := [verdict.number.what.strip() for verdict in verdicts if verdict.behind]):
            return verdicts, 0
        _say(f"{part}: worse in round {turn + 1} of {ROUNDS}: {'; '.join(suspects)}")
    return verdicts, WORSE


def run(words: Sequence[str], parts: Iterable[str], today_only: Collection[str] = ()) -> int:
    """Measure and print these parts of a benchmark; return the exit status."""
    exit_on_sigterm()
    statuses = {}
    with _room() as room:
        Path(room).chmod(0o755)  # some labs have other users
        today = Build("today's omview", PYTHON, Path(room, "empty"))
        today.directory.mkdir()
        compile_all()
        if release := install_release(Path(room, "release")):
            compile_all(*Path(room).glob("release/lib/*/site-packages"))
        else:
            print(f"The history of git cannot be read, so nothing is judged by the last release, {LATEST}.", flush=True)
        for part in parts:
            reference = partial(release.measure, words, part) if release and part not in today_only else None
            verdicts, statuses[part] = compare(part, partial(today.measure, words, part), reference)
            for verdict in verdicts:
                print(line(verdict), flush=True)
    for status, what in ((WORSE, "Clearly worse"), (BROKE_OFF, "Broke off")):
        if named := [part for part in statuses if statuses[part] == status]:
            print(f"{what}: {' '.join(named)}")
    return max(statuses.values())


def _room() -> tempfile.TemporaryDirectory[str]:
    """A directory that a lab's hosts share, if possible on the same disk as today's code."""
    above = ROOT / "build" if os.access(ROOT, os.W_OK) else Path.home()
    above.mkdir(exist_ok=True)
    return tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=above)


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
