"""Prints what the tasks of a list in the foreground write, and counts how they end.

The engine decides what runs where; see `omcore/scheduling/queue/foreground_list.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
from collections.abc import Sequence
from functools import partial

import click

from omcore.client import SocketClient, Stream
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, Refused
from omcore.language.signals import ending
from omcore.protocol import requests
from omcore.types import JobId, TaskView
from omview import format as fmt
from omview.cli import progress
from omview.terminal.courier import RECONNECT_S, Connect, Courier
from omview.terminal.printed_once import PrintedOnce
from omview.terminal.whole_lines import WholeLines

PER_CONNECTION = 24  # tasks, each with up to two of the 64 requests that the engine allows
QUIET_TRIES = 4  # to reach an engine, before the user is told
DIFFERS = "its second run printed other lines than the first, and the output has both"
SAME_OUTPUT_S = 5.0
"""How long output is held back that may be that of the job's previous task.  Such a job has ended, or is about to."""


class Tally:
    """How the commands of a list have ended so far."""

    def __init__(self, lines: Sequence[str]) -> None:
        self.lines = lines
        self.running = 0
        self.done: set[int] = set()
        self.bad: set[int] = set()
        self._began = time.monotonic()

    @property
    def failed(self) -> list[str]:
        """The lines that are not done, in the order of the file."""
        return [line for number, line in enumerate(self.lines, 1) if number not in self.done]

    def bar(self) -> str:
        """Return the progress bar for the list of commands."""
        ended, total = len(self.done) + len(self.bad), len(self.lines)
        left_s = (time.monotonic() - self._began) * (total - ended) / ended if ended else None
        bad = f", {len(self.bad)} failed" if self.bad else ""
        return progress.bar(ended, total, f"{ended}/{total} ended{bad}, {self.running} running", left_s)

    def summary(self, where: str) -> str:
        """Return the final counts as one line. `where` is the file that holds the failed commands."""
        took, total = fmt.age(time.monotonic() - self._began), len(self.lines)
        words = f"{fmt.count(total, 'command')} in {took}: {len(self.done)} done, {len(self.bad)} failed"
        if others := total - len(self.done) - len(self.bad):
            words += f", {others} not started"
        return words + (f", they are in {clean(where, 1000)}" if where else "")


class _Run:
    """One run of a task."""

    def __init__(self, job: JobId, lines: WholeLines) -> None:
        self.job, self.lines = job, lines
        self.fault = ""  # why it has failed here, whatever its status


class ListReader:
    """Follows one list to its end, through restarts of the engine."""

    def __init__(self, lines: Sequence[str], courier: Courier, prints_once: bool) -> None:
        """With `prints_once`, a task that runs again does not repeat its output, and fails if that differs."""
        self.tally = Tally(lines)
        self._prints_once = prints_once
        self._is_data = not os.isatty(1)
        self._printed: dict[int, PrintedOnce] = {}
        self.stopping = False
        self._courier = courier
        self._runs: dict[int, _Run] = {}
        self._previous: dict[JobId, requests.TaskOutput] = {}  # the latest short task of each job
        self._said: dict[int, str] = {}  # why a task runs again; its last note repeats that
        self._stream: Stream | None = None
        self._clients: dict[SocketClient, int] = {}  # with the number of tasks on each
        self._connecting = asyncio.Lock()
        self._told = False  # whether the reason for waiting was printed

    def stop(self) -> None:
        """Start no more commands after ^C, and ask the running ones to end."""
        self.stopping = True
        if self._stream is not None:
            self._stream.send(requests.SendSignal(signal.SIGTERM))

    async def follow(self, job: JobId, connect: Connect) -> None:
        """Return when the list has ended.  Raises `OmError`."""
        try:
            while True:
                async with await self._engine(connect) as client:
                    with contextlib.suppress(EngineUnreachable):
                        await self._follow_with(client, job, connect)
                        return
        finally:
            self.tally.bad.update(self._runs)
            with contextlib.suppress(BrokenPipeError):
                for run in self._runs.values():
                    run.lines.flush(is_cut_short=True)
            progress.show()

    async def _engine(self, connect: Connect) -> SocketClient:
        """Wait for an engine until ^C.  Giving up earlier would count lines as failed that go on and succeed."""
        tries = 0
        while True:
            try:
                return await connect()
            except EngineUnreachable:
                if self.stopping:
                    raise
            if (tries := tries + 1) == QUIET_TRIES:
                say("the engine is gone. The list continues when one runs: omview serve --daemon")
            await asyncio.sleep(RECONNECT_S)

    async def _follow_with(self, client: SocketClient, job: JobId, connect: Connect) -> None:
        stream = self._stream = client.open(requests.FollowList(job, tuple(self._runs)))
        if self.stopping:
            self.stop()
        try:
            async with asyncio.TaskGroup() as group:
                async for item in stream:
                    if isinstance(item, requests.TaskRuns):
                        group.create_task(self._attach(stream, item.number, self._run_of(item), connect))
                    elif self._take(stream, item):
                        break
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            while self._clients:
                await self._clients.popitem()[0].close()
        stream.send(requests.TaskRead(0))
        with contextlib.suppress(EngineUnreachable):  # the next engine deletes the list
            async for _ in stream:
                pass

    def _take(self, stream: Stream, item: object) -> bool:
        """Act on news of the list, and return whether it has ended."""
        match item:
            case requests.TaskOutput():
                lines, self._previous[item.job] = self._run_of(item).lines, item
                lines.take(requests.Output("out", 0, item.out))
                lines.take(requests.Output("err", 0, item.err))
                lines.flush()
                stream.send(requests.TaskRead(item.number))
            case requests.TaskEnded():
                self._ended(item.task)
            case requests.ListState():
                self.tally.running = item.running
                if item.ended and item.note:
                    say(item.note.replace("it was stopped", "the list was stopped", 1))
                elif item.note and not self._told:
                    self._told = True
                    say(f"the next line {item.note.partition(' ')[2]}")
                if item.ended:
                    return True
        progress.show(self.tally.bar())
        return False

    def _run_of(self, news: requests.TaskRuns | requests.TaskOutput) -> _Run:
        if (run := self._runs.get(news.number)) is None or run.job != news.job:
            if run is not None:
                self._give_up(run)
            printed = self._printed.setdefault(news.number, PrintedOnce()) if self._prints_once else None
            if printed:
                printed.begin_run()
            lines = WholeLines(partial(self._pass_on, printed), self._is_data)
            run = self._runs[news.number] = _Run(news.job, lines)
        return run

    def _give_up(self, run: _Run) -> None:
        """End a run that another follows.  Its last line may be cut short, and is dropped if it will come again."""
        if self._prints_once:
            run.lines.discard()
        else:
            run.lines.flush(is_cut_short=True)

    def _finish(self, number: int, run: _Run | None) -> str:
        """Print the rest of a task's last run.  Return why it has failed here, whatever its status, or ""."""
        if run is not None:
            run.lines.flush()
        if (printed := self._printed.pop(number, None)) and (rest := printed.finish()):
            self._write("out", rest)
        if run is not None and (run.fault or run.lines.differs):
            return run.fault or "a restart changed output that was printed"
        return DIFFERS if printed and printed.differs else ""

    def _ended(self, task: TaskView) -> None:
        run, line = self._runs.pop(task.number, None), clean(self.tally.lines[task.number - 1], 200)
        is_repeated = run is None and (task.number in self.tally.done or task.number in self.tally.bad)
        if task.state == "waiting":
            if run is not None:
                self._give_up(run)
            if task.note and task.node and not is_repeated:
                say(f"{line}: {task.note}. It runs again.")
                self._said[task.number] = task.note
            return
        fault = self._finish(task.number, run)
        if is_repeated or not task.node:
            return
        why = fault if task.state == "done" else _why_not_done(task)
        note = task.note.removeprefix(self._said.pop(task.number, "")).removeprefix("; ")
        for text in dict.fromkeys(filter(None, (note, why))):
            say(f"{line}: {text}", 640)
        self.tally.bad.discard(task.number)
        (self.tally.bad if why else self.tally.done).add(task.number)

    async def _attach(self, news: Stream, number: int, run: _Run, connect: Connect) -> None:
        """Print a job's output and serve its descriptors, and tell the list when it has ended."""
        client = await self._client_with_room(connect)
        stream, serving = client.attach(requests.Attach(run.job, run.lines.offsets)), None
        previous = self._previous.get(run.job)
        patience = None
        if previous is not None and previous.number != number:
            run.lines.hold_if_equal(previous.out, previous.err)
            patience = asyncio.create_task(_release_later(run.lines))
        try:
            async for item in stream:
                match item:
                    case requests.Attached():
                        serving = self._courier.begin(client, item)
                    case requests.Output():
                        run.lines.take(item)
                        stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                    case requests.Rewound():
                        run.lines.rewind(item)
                    case requests.Notice():
                        say(item.text)
                    case requests.JobEnded():
                        if item.task not in (0, number):
                            run.lines.discard()
                        run.lines.release()
                        self._previous.pop(run.job, None)
        finally:
            if patience:
                patience.cancel()
            if client in self._clients:
                self._clients[client] -= 1
            if serving:
                serving.cancel()
                run.fault = run.fault or "a descriptor above 2 could not be served" * serving.failed
        news.send(requests.TaskRead(number))

    async def _client_with_room(self, connect: Connect) -> SocketClient:
        async with self._connecting:
            roomy = (client for client, tasks in self._clients.items() if tasks < PER_CONNECTION)
            client = next(roomy, None) or await connect()
            self._clients[client] = self._clients.get(client, 0) + 1
            return client

    def _pass_on(self, printed: PrintedOnce | None, name: str, data: bytes) -> None:
        if new := printed.take(data) if printed and name == "out" else data:
            self._write(name, new)

    def _write(self, name: str, data: bytes) -> None:
        progress.show()
        target = sys.stderr.buffer if name == "err" else sys.stdout.buffer
        try:
            target.write(data)
            target.flush()
        except BrokenPipeError:
            raise
        except OSError as error:
            os.dup2(os.open(os.devnull, os.O_WRONLY), target.fileno())  # or Python tries again as it exits
            raise Refused(f"The list is cancelled, because its output cannot be written: {error.strerror}.") from error
        progress.show(self.tally.bar())


async def _release_later(lines: WholeLines) -> None:
    """Print held output once it has stood for a while: its job runs on, so it is not that of an ended task."""
    while not any(lines.offsets):  # noqa: ASYNC110  # cheaper than an event for each piece of output
        await asyncio.sleep(1.0)
    await asyncio.sleep(SAME_OUTPUT_S)
    with contextlib.suppress(BrokenPipeError):  # the next write finds that out too
        lines.release()


def _why_not_done(task: TaskView) -> str:
    if task.status:
        return ending(task.status, "exit status ", "ended by ")
    return task.note or ("it was cancelled" if task.state == "cancelled" else "it is lost")


def say(text: str, most_chars: int = 400) -> None:
    """Print a message in place of the progress bar."""
    progress.show()
    click.echo(f"omview: {clean(text, most_chars)}", err=True)
