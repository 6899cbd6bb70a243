"""Runs several short tasks of a list in one job, because a job costs far more than such a task.

During its first `SERIES_S` seconds, such a job's pod reports a task that has exited, with its output (`TaskDone`).
The home stores that result and assigns the next task to the job, in one transaction, and then answers (`NextTask`).
Neither message is repeated.  A pod that gets no answer ends as that of any job, and `End.task` names the last task that
it has started.  If the home has assigned a later one, that has not run, and is queued again.

Meanwhile the job has no output, takes no signal and does not move, so only its name, command, files and clock
change.  It is not listed, or a command that was meant for one task could reach a later one.  After that it is an
ordinary job.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from omcore.errors import UsageError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_names import LONGEST
from omcore.jobs.network_options import network_options_for
from omcore.jobs.registry import Jobs
from omcore.jobs.start import LONGEST_PATH, shown_command
from omcore.jobs.store import RunTime
from omcore.language.placeholders import letters_in
from omcore.language.task_lines import command_of
from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import MOST_TASK_STATUS, SERIES_S
from omcore.protocol.messages import NextTask, TaskDone
from omcore.scheduling.queue.store import Chunk, Settings, Start
from omcore.scheduling.queue.task_values import batch_variables, output_of
from omcore.types import NodeId, OutputFiles, RunSpec, TaskView, replace

SHORT_S = SERIES_S / 3
"""A list gets series while its latest task has exited within this time."""


def name_of(entry: str, task: TaskView) -> str:
    """Return the name of the job that runs a task of this list."""
    return f"{entry[: LONGEST - 8]}.{task.number}"


def is_short(task: TaskView) -> bool:
    """Return whether a series could have taken the result of this run."""
    return task.status is not None and 0 <= task.status <= MOST_TASK_STATUS and task.took_s < SHORT_S


def is_possible(jobs: Jobs, spec: RunSpec) -> bool:
    """Return whether such tasks may share a job.  A system engine charges its users' shares for whole jobs only."""
    try:
        network = network_options_for(spec, jobs.context.config.net)
    except UsageError:  # the default has changed since the list was queued; the job's start reports it
        return False
    return not (network.own_net or jobs.permissions.system or spec.checkpoints or spec.descriptors)


class Series:
    """The home's end of one series.  It exists before its job, whose first task may end before its start is known."""

    def __init__(self, runner: NodeId, entry: Settings, how: Start, cores: int) -> None:
        self._runner, self._entry, self._how, self._cores = runner, entry, how, cores
        self._variables = [one for one in how.variables if letters_in(one) & {"a", "J"}]
        self._results: asyncio.Queue[TaskDone | None] = asyncio.Queue()
        self._ends_at = asyncio.get_running_loop().time() + SERIES_S

    def heard(self, sender: NodeId, result: TaskDone) -> None:
        """Accept a task's result from the job's runner."""
        if sender == self._runner and self._results.empty():
            self._results.put_nowait(result)

    async def results(self, home: HomeJob) -> AsyncIterator[TaskDone]:
        """Yield results until the job has ended or the time is over."""

        async def close() -> None:
            try:
                async with asyncio.timeout_at(self._ends_at):
                    await home.ended.wait()
            except TimeoutError:
                pass
            self._results.put_nowait(None)

        home.context.spawn(close())
        while result := await self._results.get():
            yield result

    def suits(self, entry: Settings) -> bool:
        """Return whether the list is unchanged.  Else its tasks may need other resources, or files that are new."""
        return entry is self._entry

    def order_for(self, home: HomeJob, after: int, task: TaskView, programs: tuple[str, ...]) -> NextTask:
        """Return the message that starts this task."""
        entry = self._entry
        variables = batch_variables(self._variables, entry, self._how, task, self._cores) if entry.number else {}
        return NextTask(
            job=home.id,
            after=after,
            task=task.number,
            name=name_of(entry.name, task),
            command=() if entry.number else command_of(entry.shell_command, task.command),
            programs=programs,
            variables=tuple(f"{name}={value}" for name, value in variables.items()),
            output=output_of(entry, self._how, task),
        )


def is_untouched(home: HomeJob) -> bool:
    """Return whether nothing has happened to this job that concerns only its present task."""
    terminal = home.terminal
    is_signalled = terminal.signal_seq or terminal.signalled or home.meta.ending
    return not (home.end or home.moving or terminal.attached or is_signalled)


def is_named_for(home: HomeJob, entry: Settings, task: TaskView) -> bool:
    """Return whether a job is shown as that of this task."""
    return home.meta.name == name_of(entry.name, task)


def rename(home: HomeJob, entry: Settings, task: TaskView, files: OutputFiles | None) -> None:
    """Make a job that of this task.  The task's row is what is stored, so a new engine does this again."""
    meta = home.meta
    home.meta = replace(
        meta,
        name=name_of(entry.name, task),
        command=meta.command if entry.number else shown_command((entry.shell_command[0], "-c", task.command)),
        started=task.started,
        clock=meta.clock and RunTime(meta.clock.limit, since=task.started),
        output=files.out[:LONGEST_PATH] if files else "",
        errors=files.err[:LONGEST_PATH] if files else "",
    )


def chunks_of(done: TaskDone) -> list[Chunk]:
    """Return a task's output as the queue stores it."""
    streams = enumerate((done.out, done.err))
    return [(stream, at, data[at : at + CHUNK]) for stream, data in streams for at in range(0, len(data), CHUNK)]
