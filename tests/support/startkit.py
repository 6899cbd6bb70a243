"""Plays what a user does at a shell twice, once with a move in the middle, and compares the two runs.

A row is exact if the screen, the files and the exit statuses are the same.  The prompt shows the statuses.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from omcore.errors import NotMovable, Refused
from omcore.host.linux import procfs
from tests.support.adoptkit import Shell, job_on, parent_of
from tests.support.engines.kit import Engine, pair
from tests.support.waiting import until

PROGRAMS = Path(__file__).with_name("scenes") / "started"
WAIT_S = 30.0
TMUX = "tmux -S socket -f /dev/null"
_PANE_STATUS = "#{pane_dead_status}#{pane_dead_signal}"
_PROMPT = r"\[[\d ]+\]\$ "
_BASHRC = f"""
PS1='[${{PIPESTATUS[*]}}]$ ' TIMEFORMAT=timed
export PATH={Path(sys.executable).parent}:$PATH HOME=$PWD SCREENDIR=$PWD/.screen PYTHONDONTWRITEBYTECODE=1
unset HISTFILE MAKEFLAGS MAKELEVEL TMUX STY
bind 'set enable-bracketed-paste off'
"""

Step = Callable[["Run"], Awaitable[object]]


class Run:
    """One run of a row: an interactive bash in a directory with the programs of `scenes/started`."""

    def __init__(self, place: Path, files: dict[str, str]) -> None:
        self.place = place
        shutil.copytree(PROGRAMS, place, copy_function=shutil.copyfile)
        for name, text in {**files, "bashrc": _BASHRC + files.get("bashrc", "")}.items():
            (place / name).write_text(text)
            (place / name).chmod(0o755)
        self._given = {path.name: path.read_bytes() for path in place.iterdir() if path.is_file()}
        self.shell = Shell(place, cols=250)
        self.screen = ""
        self.pid = 0  # of the process that the user names

    async def see(self, pattern: str) -> None:
        self.screen += await self.shell.see(pattern, WAIT_S)

    async def has(self, name: str) -> None:
        await until((self.place / name).exists, WAIT_S)

    def processes(self) -> list[int]:
        """All that work in its directory, except the shell."""
        found = []
        for pid in procfs.pids():
            with contextlib.suppress(OSError):
                if pid != self.shell.pid and Path(os.readlink(f"/proc/{pid}/cwd")).is_relative_to(self.place):
                    found.append(pid)
        return found

    def find(self, named: int | str) -> int:
        """See `Row.named`; 0 if there is none yet."""
        if isinstance(named, str):
            return next((task.pid for task in procfs.stats(self.processes()) if task.name == named), 0)
        pid = int((self.place / "pid").read_text())
        for _ in range(named):
            pid = parent_of(pid)
        return pid

    def is_over(self) -> bool:
        return (self.pid == self.shell.pid or has_ended(self.pid)) and not self.processes()

    def outcome(self) -> dict[str, str]:
        """The screen, and every file that is new, changed or gone."""
        now = {path.name: path.read_bytes() for path in self.place.iterdir() if path.is_file()}
        changed = {name: data.decode("latin-1") for name, data in now.items() if data != self._given.get(name)}
        changed.pop("pid")
        screen = re.sub(r"(?<=\[\d\] )\d+|\r", "", self.screen).replace(str(self.place), ".")
        screen = re.sub(r"(?s)Traceback.*?\n(?=\w)", "", screen)  # its lines depend on the moment
        return {"screen": screen, **changed, **dict.fromkeys(self._given.keys() - now.keys(), "is gone")}

    def close(self) -> None:
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.shell.close()


def has_ended(pid: int) -> bool:
    return procfs.state(pid) in "ZX"


def keys(text: str, then: str = "") -> Step:
    """Type, and wait until a pattern appears."""

    async def step(run: Run) -> None:
        run.shell.type(text)
        await run.see(then)

    return step


def command(line: str) -> Step:
    """Type a command, and wait for the next prompt."""
    return keys(f"{line}\n", _PROMPT)


def begin(line: str) -> Step:
    """Type a command that lasts."""
    return keys(f"{line}\n", "\n")


def see(pattern: str) -> Step:
    return lambda run: run.see(pattern)


def file(name: str) -> Step:
    """Wait until a file exists."""
    return lambda run: run.has(name)


def elsewhere(line: str) -> Step:
    """Run a command in a second window, where $PID is the named process.  Its output counts as part of the screen."""

    async def step(run: Run) -> None:
        environment = {**os.environ, "PID": str(run.pid), "SCREENDIR": str(run.place / ".screen")}
        words = ["timeout", str(WAIT_S), "bash", "-c", line]
        done = await asyncio.to_thread(
            subprocess.run, words, cwd=run.place, env=environment, capture_output=True, text=True
        )
        assert done.returncode != 124, f"this did not end: {line}"
        run.screen += f"<{done.stdout}{done.stderr}{done.returncode}>"

    return step


async def go(run: Run) -> None:
    """Let the program do its second half."""
    (run.place / "go").touch()


async def close_window(run: Run) -> None:
    run.shell.hang_up()
    await until(lambda: has_ended(run.shell.pid), WAIT_S)


async def log_out(run: Run) -> None:
    run.shell.type("exit\n")
    await until(lambda: has_ended(run.shell.pid), WAIT_S)
    run.shell.hang_up()


async def has_terminal(run: Run) -> None:
    """Wait until `fg` has taken effect."""
    await until(lambda: procfs.stat(run.shell.pid).field(8) != run.shell.pid, WAIT_S)


def tmux(words: str) -> Step:
    return elsewhere(f"{TMUX} {words}")


def pane_shows(text: str) -> Step:
    return elsewhere(f"until {TMUX} capture-pane -p -S - | grep -qF '{text}'; do sleep 0.05; done")


prompt = see(_PROMPT)
ctrl_c, ctrl_z = keys("\x03", _PROMPT), keys("\x1a", _PROMPT)
FINISH = (go, prompt)
FG = (keys("fg\n", "\n.*\n"), has_terminal)
# tmux 3.3 can miss the end of a pane's program, until another child of it ends.
PANE_ENDS = (
    elsewhere(f"until {TMUX} run true \\; display -p '{_PANE_STATUS}' | grep -q .; do sleep 0.05; done"),
    elsewhere(f"{TMUX} capture-pane -p -S - | grep . | grep -v 'is dead'; {TMUX} display -p 'dead {_PANE_STATUS}'"),
    tmux("kill-server"),
)
WAIT = (begin("wait $!"), *FINISH)


@dataclass(frozen=True)
class Row:
    """One way of starting a program, and what the user does before and after its move."""

    name: str
    line: str  # its program writes the file `pid`, and waits for the file `go`
    shows: str  # a pattern in the plain run's outcome, which proves that the row does what it is meant to
    before: tuple[Step, ...] = ()
    after: tuple[Step, ...] = FINISH
    named: int | str = 0  # the process to move: the one in `pid`, its nth ancestor, or one of this name
    refused: str = ""  # a pattern in the reason, if a refusal is right
    accept: tuple[str, ...] = ()  # the losses to which the user consents
    files: dict[str, str] = field(default_factory=dict)
    needs: tuple[str, ...] = ()  # programs that not every machine has
    stays: bool = False  # it is only adopted: the engines share a network, in which its original would have its ports

    def __str__(self) -> str:
        return self.name


async def play(row: Row, place: Path, middle: Step | None = None) -> dict[str, str]:
    """Run a row, and return its outcome."""
    run = Run(place, row.files)
    try:
        await prompt(run)
        await (command if row.line.endswith("&") else begin)(row.line)(run)
        await run.has("pid")
        await until(lambda: run.find(row.named), WAIT_S)
        run.pid = run.find(row.named)
        run.shell.watch(run.pid)
        for step in (*row.before, *([middle] if middle else []), *row.after):
            await step(run)
        await until(run.is_over, WAIT_S)
        return run.outcome()
    except AssertionError as error:
        error.add_note(f"{place.name} run; the screen so far:\n{run.screen}{run.shell.seen}")
        raise
    finally:
        run.close()


async def play_plainly(row: Row, work: Path) -> dict[str, str]:
    """Run a row without omview."""
    if missing := [program for program in row.needs if not shutil.which(program)]:
        pytest.skip(f"needs {missing[0]}")
    if "screen" in row.needs and os.getuid() not in (one.pw_uid for one in pwd.getpwall()):
        pytest.skip("screen does not start for a user without a name")
    plain = await play(row, work / "plain")
    text = "".join(f"{name}: {content}\n" for name, content in sorted(plain.items()))
    assert re.search(row.shows, text, re.DOTALL), f"the row itself is wrong:\n{text}"
    return plain


async def judge(row: Row, work: Path, home: Engine, other: Engine) -> None:
    """Fail unless the row is exact, or is refused as expected and unharmed.  The program moves out, home and out."""
    refusals = []

    async def move(run: Run) -> None:
        try:
            result = await home.client.adopt(run.pid, "home" if row.stays else other.config.name, accept=row.accept)
        except (NotMovable, Refused) as error:
            refusals.append(f"{error.text} {error.hint}")
            return
        assert result.ok
        if row.stays:
            return
        for node in ("home", other.config.name):
            assert (await home.client.migrate(result.job, node)).ok
        assert job_on(home, other.node.cluster.me.number)

    plain = await play_plainly(row, work)
    await pair(home, other)
    moved = await play(row, work / "moved", move)
    pairs = {name: (plain.get(name), moved.get(name)) for name in plain | moved}
    harms = [f"{name}\nplain {first!r}\nmoved {second!r}" for name, (first, second) in pairs.items() if first != second]
    if harms:
        pytest.fail("\n".join(["harmed", *refusals, *harms]))
    if row.refused:
        assert re.search(row.refused, "".join(refusals)), f"not refused as expected: {refusals}"
    elif refusals:
        pytest.fail(f"refused needlessly: {refusals[0]}")
