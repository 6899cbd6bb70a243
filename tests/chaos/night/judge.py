"""Compares what omview reports about a task with the marks that its runs have written.  Pure.

Each run writes a file of its own: `B TIME HOST` when it begins, `H TIME` each second, and `E TIME STATUS` at its end.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

BEAT_S = 4.0
"""The longest time between two marks of a run on a busy machine."""
AFTER_PAUSE_S = 4.0
"""How long an old copy may run once its host continues: until its lease's next renewal is refused."""


class Run(NamedTuple):
    host: str
    times: tuple[float, ...]
    status: int | None  # None: it was cut short


class Report(NamedTuple):
    """What omview says."""

    done: bool
    status: int | None = None
    note: str = ""


class Task(NamedTuple):
    """What was asked for."""

    name: str
    steps: int
    status: str = "0"  # "once": 5 in its first run, and then 0
    lines: int = 0  # of further output in each step
    retries: int = 0
    reruns: bool = True  # after the loss of its node

    @property
    def command(self) -> str:
        return f"./task {self.name} {self.steps} {self.status} {self.lines}"

    @property
    def output(self) -> str:
        def step(number: int) -> str:
            more = range(number * self.lines, (number + 1) * self.lines)
            return "".join(f"{line}\n" for line in (f"{self.name} {number}", *more))

        return "".join(map(step, range(1, self.steps + 1))) + f"{self.name} end\n"

    @property
    def result(self) -> str:
        """What it leaves in its working directory."""
        return "".join(f"{number}\n" for number in range(self.steps + 1))


class Harm(NamedTuple):
    """What the night has done that may cost a run."""

    losses: Sequence[tuple[float, float]] = ()  # from when to when a host or pod was dead, or silent beyond its lease
    returns: Sequence[float] = ()  # when a paused host continued
    killed: Sequence[str] = ()  # the tasks that the user has ended
    delays: Sequence[tuple[float, float]] = ()  # from when to when an engine could not pass on the end of a run
    reruns: Sequence[float] = ()  # when the user had a job in doubt resume from its freeze, which repeats some work

    def met(self, run: Run) -> bool:
        """Return whether a loss came during a run, or before there was a calm moment for its home to hear its end."""
        heard = run.times[-1] + BEAT_S
        for began, ended in sorted(self.delays):
            if began <= heard:
                heard = max(heard, ended + BEAT_S)
        return any(began <= heard and run.times[0] <= ended for began, ended in self.losses)


def run_of(marks: str) -> Run | None:
    """Parse the marks of one run; None if it has not got to the first."""
    lines = [line.split() for line in marks.split("\n")[:-1]]
    if not lines:
        return None
    status = int(lines[-1][2]) if lines[-1][0] == "E" else None
    return Run(lines[0][2], tuple(float(line[1]) for line in lines), status)


def faults_of(task: Task, report: Report, runs: Sequence[Run], result: str, harm: Harm) -> Iterator[str]:
    """Yield what is wrong.  `runs` are in the order of their starts, and `result` is the task's file at home."""
    yield from _of_repeats(task, report, runs, harm)
    last = runs[-1] if runs else None
    if report.done:
        if last is None or last.status != 0:
            yield "done without its work"
        elif text := difference(_without_repeats(result) if _was_rerun(last, harm) else result, task.result):
            yield f"done with a wrong result: {text}"
    elif last and last.status and report.status == last.status:
        if task.status == "once" and task.retries and task.name not in harm.killed:
            yield "not retried"
    elif not _may_be_lost(task, report, runs, harm):
        yield "lost without a cause"


def _was_rerun(run: Run, harm: Harm) -> bool:
    """Return whether a run stood frozen until the user chose to repeat what another copy may have done."""
    pauses = [(began, ended) for began, ended in pairwise(run.times) if ended - began > 1.5]
    return any(began <= chosen <= ended for chosen in harm.reruns for began, ended in pauses)


def _without_repeats(result: str) -> str:
    return "".join(dict.fromkeys(result.splitlines(keepends=True)))


def _of_repeats(task: Task, report: Report, runs: Sequence[Run], harm: Harm) -> Iterator[str]:
    if len(runs) > 1 and not task.reruns:
        yield "run again although it must not"
    failures = 0
    for earlier, later in pairwise(runs):
        late = [time for time in earlier.times if time > later.times[0]]
        if any(all(not -1 < time - back < AFTER_PAUSE_S for back in harm.returns) for time in late):
            yield f"two copies at once, on {earlier.host} and {later.host}"
        elif late and report.done:
            yield f"done although its old copy on {earlier.host} has written meanwhile"
        if not (harm.met(earlier) or task.name in harm.killed):
            failures += 1
            if not earlier.status or failures > task.retries:
                yield "run twice without a cause"


def _may_be_lost(task: Task, report: Report, runs: Sequence[Run], harm: Harm) -> bool:
    if task.name in harm.killed:
        return True
    if not task.reruns:
        return harm.met(runs[-1]) if runs else bool(harm.losses)
    return "old copy" in report.note and bool(harm.returns)


def difference(got: str, wanted: str) -> str:
    """Describe where two texts begin to differ; "" if they do not."""
    if got == wanted:
        return ""
    at = next((at for at, pair in enumerate(zip(got, wanted, strict=False)) if pair[0] != pair[1]), None)
    at = min(len(got), len(wanted)) if at is None else at
    return f"{len(got)} bytes instead of {len(wanted)}, and at {at}: {got[max(0, at - 30) : at + 60]!r}"
