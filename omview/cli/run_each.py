"""`omview run --each FILE`: runs each command of a file as a job, several at a time.

Output is printed in whole lines, so lines of two jobs never mix.  Failed lines are written to a file that can be run
again.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
import sys
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from omcore.client import SocketClient, Stream
from omcore.client import connect as connect_again
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, OmError, Refused
from omcore.language import task_lines
from omcore.language.signals import ending
from omcore.protocol import requests
from omcore.types import ClusterView, NodeState, RunSpec
from omcore.types.leases import MOST_INTERRUPTIONS
from omcore.users.own_files import write_file
from omview import format as fmt
from omview.cli import progress
from omview.cli.connect import first_view
from omview.cli.each_nodes import EachNodes
from omview.cli.errors import INTERRUPTED
from omview.terminal.courier import Connect, Courier
from omview.terminal.repeats import Repeats

MOST_AT_ONCE = 200
PER_CONNECTION = 32  # the engine allows 64 requests per connection
LINE_MOST = 1 << 20  # unterminated lines are flushed at this size
FDS = {"out": 1, "err": 2, "tty": 1}


class Rules(NamedTuple):
    """How the lines of a list run."""

    at_once: int = 0  # 0: one for each core of the cluster
    retries: int = 0
    max_fails: int = 0
    shell: tuple[str, ...] = task_lines.POSIX_SHELL


class _NodeSilent(OmError):
    """A command was given up, because its node has been silent for too long."""

    def __init__(self, text: str, node: str) -> None:
        super().__init__(text)
        self.node = node


class _Connection:
    """A connection to the engine that several commands share.  It is made again when the engine restarts."""

    def __init__(self, client: SocketClient) -> None:
        self.client = client
        self._lock = asyncio.Lock()

    async def renew(self, broken: SocketClient) -> None:
        """Replace a client whose engine has gone.  Raises `EngineUnreachable` if no other is about to start."""
        async with self._lock:
            if self.client is broken:
                await broken.close()
                self.client = await connect_again()


class Tally(msgspec.Struct):
    """How many commands there are, how many ran, and how they ended."""

    total: int
    running: int = 0
    waiting: int = 0  # commands counted in `running` that are still in the engine's queue
    done: int = 0
    not_begun: int = 0  # of those in `bad`
    bad: dict[int, str] = {}  # place in the file -> the line
    began: float = msgspec.field(default_factory=time.monotonic)

    @property
    def failed(self) -> list[str]:
        """The failed lines, in the order of the file."""
        return [self.bad[number] for number in sorted(self.bad)]

    def bar(self) -> str:
        """Return the progress bar for the list of commands."""
        ended = self.done + len(self.bad)
        left_s = (time.monotonic() - self.began) * (self.total - ended) / ended if ended else None
        bad = f", {len(self.bad)} failed" if self.bad else ""
        return progress.bar(
            ended, self.total, f"{ended}/{self.total} ended{bad}, {self.running - self.waiting} running", left_s
        )

    def summary(self, where: str) -> str:
        """Return the final counts as one line. `where` is the file that holds the failed commands."""
        took = fmt.age(time.monotonic() - self.began)
        commands = fmt.count(self.total, "command")
        words = f"{commands} in {took}: {self.done} done, {len(self.bad) - self.not_begun} failed"
        words += f", {self.not_begun} not started" if self.not_begun else ""
        return words + (f", they are in {clean(where, 1000)}" if where else "")


def run_each(path: str, lines: Sequence[str], spec: RunSpec, rules: Rules, failed: str, connect: Connect) -> int:
    """Run the commands of the file `path`, each as `spec` says; return 0 if all succeeded."""
    for_failed = Path(failed or ("failed" if path == "-" or path.startswith(("/dev/", "/proc/")) else f"{path}.failed"))
    work = Each(lines, spec, rules)
    lost = asyncio.run(work.run(connect))
    tally = work.tally
    where = ""
    if tally.bad:
        where = str(for_failed)
        try:
            write_file(where, "".join(f"{line}\n" for line in tally.failed).encode())
        except OSError as error:
            where = ""
            click.echo(f"omview: {clean(str(for_failed), 1000)} cannot be written: {error.strerror}", err=True)
    elif not work.stopping and path != "-" and os.path.isfile(path):  # a pipe may be fed from that very file
        with contextlib.suppress(OSError):
            _remove_old_failures(for_failed, path, lines)
    click.echo(tally.summary(where), err=True)
    if lost is not None:
        raise lost
    return INTERRUPTED if work.stopping else 1 if tally.bad else 0


def _remove_old_failures(old: Path, source: str, succeeded: Sequence[str]) -> None:
    """Delete an earlier run's list of failures, if all its commands have now succeeded. Raises OSError.

    The input file `source` stays, as do links, other users' files, and any file that a run of it cannot have written.
    """
    info = old.lstat()
    if not stat.S_ISREG(info.st_mode) or info.st_uid != os.geteuid() or info.st_nlink > 1 or old.samefile(source):
        return
    with open(os.open(old, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        matched = 0
        for line in succeeded:
            written = f"{line}\n".encode()
            file.seek(matched)
            if file.read(len(written)) == written:
                matched += len(written)
    if matched < info.st_size:
        name = clean(str(old), 1000)
        click.echo(f"omview: {name} is not from this run; it was kept because it has other lines", err=True)
    elif matched:
        old.unlink()


class Each:
    """Runs a list of commands as jobs, each as `spec` says."""

    _nodes: EachNodes  # once it runs

    def __init__(self, lines: Sequence[str], spec: RunSpec, rules: Rules) -> None:
        reserved = spec.queue.cores if spec.queue else 0
        self._spec = task_lines.with_variables(spec, reserved or int(not rules.at_once))
        self._rules = rules
        self._waiting: set[Stream] = set()
        self._queue = list(reversed(list(enumerate(lines))))
        self._one_ended = asyncio.Event()
        self._streams: set[Stream] = set()
        self._lost: EngineUnreachable | None = None
        self._told = False  # whether the reason for waiting was printed
        self.stopping = False
        self.tally = Tally(len(lines))

    async def run(self, connect: Connect) -> EngineUnreachable | None:
        """Run all commands, or those that began before ^C; return the error if the engine went away."""
        clients = [await connect()]
        view = await first_view(clients[0])
        self._nodes = EachNodes(view, self._spec)
        at_once = min(self._rules.at_once or _cores(view), MOST_AT_ONCE, len(self._queue))
        courier = Courier(self._spec.descriptors, connect, self._say, many=True)
        each = 2 if courier.ends else 1  # open requests per job
        at_once, per_connection = min(at_once, MOST_AT_ONCE // each), PER_CONNECTION // each
        clients += [await connect() for _ in range(1, -(-at_once // per_connection))]
        loop = asyncio.get_running_loop()
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            loop.add_signal_handler(signal.SIGINT, self._stop)
        connections = list(map(_Connection, clients))
        try:
            async with asyncio.TaskGroup() as group:
                for number in range(at_once):
                    group.create_task(self._work(connections[number // per_connection], courier))
        except ExceptionGroup as errors:
            if all(isinstance(error, BrokenPipeError) for error in errors.exceptions):  # as with `| head`
                raise errors.exceptions[0] from None
            raise
        finally:
            loop.remove_signal_handler(signal.SIGINT)
            progress.show()
            for connection in connections:
                await connection.client.close()
        if remark := self._nodes.failing.remark():
            self._say(remark)
        if self._failed_too_often() and self._queue:
            self._say(f"the list was stopped by --max-fails {self._rules.max_fails}")
        self.tally.not_begun = len(self._queue)
        self.tally.bad.update(self._queue)
        return self._lost

    def _failed_too_often(self) -> bool:
        return 0 < self._rules.max_fails <= len(self.tally.bad)

    def _stop(self) -> None:
        """Start no more commands after ^C, and ask the running ones to end."""
        self.stopping = True
        for stream in self._streams:
            stream.send(requests.SendSignal(signal.SIGTERM))

    async def _work(self, connection: _Connection, courier: Courier) -> None:
        while self._queue and not self.stopping and self._lost is None and not self._failed_too_often():
            number, line = self._queue.pop()
            self.tally.running += 1
            self._draw()
            why = node = ""
            try:
                for _ in range(1 + self._rules.retries):
                    why, node = await self._where_it_can(connection, number + 1, line, node, courier)
                    if not why or self.stopping:
                        break
            except EngineUnreachable as error:
                self._lost, why = error, error.text
            except OmError as error:
                why = error.text
            self.tally.running -= 1
            if why:
                self.tally.bad[number] = line
                progress.show()
                click.echo(f"omview: {clean(line, 200)}: {clean(why, 400)}", err=True)
            else:
                self.tally.done += 1
            self._draw()

    async def _where_it_can(
        self, connection: _Connection, number: int, line: str, failed_on: str, courier: Courier
    ) -> tuple[str, str]:
        """Run one line once, on a node that has its programs if there is one."""
        plain = task_lines.spec_of(self._spec, self._rules.shell, number, line)
        refusals = interruptions = 0
        while self._nodes.has_choice and refusals <= len(self._nodes) and not self.stopping:
            if self._nodes.newcomers:
                self._nodes.add_newcomers(await first_view(connection.client))
                continue
            spec, cores = self._nodes.place(plain, line, failed_on)
            if 0 < cores <= len(self._streams) and not (self._rules.at_once or failed_on):
                self._one_ended.clear()
                self.tally.running -= 1
                await self._one_ended.wait()
                self.tally.running += 1
                continue
            try:
                return await self._one(connection, spec, line, courier)
            except _NodeSilent as silent:
                if (interruptions := interruptions + 1) == MOST_INTERRUPTIONS:
                    return silent.text, silent.node
                self._say(f"{clean(line, 200)}: {silent.text}. It runs again.")
            except OmError as error:
                no_node_left = isinstance(error, Refused) and cores and not error.node
                if not (error.missing or no_node_left):
                    raise
                if not self._nodes.refused(error):
                    break
                refusals += 1
        return ("it was not started", "") if self.stopping else await self._one(connection, plain, line, courier)

    async def _one(self, connection: _Connection, spec: RunSpec, line: str, courier: Courier) -> tuple[str, str]:
        """Run one command.  Return why it failed or "", and the node on which it has started."""
        node, status, began = "", None, 0.0
        lines = _Lines(self._write)
        serving = None
        items = self._follow(connection, spec, lines)
        try:
            async for stream, item in items:
                match item:
                    case requests.Waiting():
                        self._waits(stream, True)
                        if item.text and not self._told and self.tally.waiting == self.tally.running:
                            self._told = True
                            self._say(f"the next line {item.text.partition(' ')[2]}")
                    case requests.Attached():
                        stream.send(requests.Input(0, b"", True))
                        if not began:
                            node, began = item.node, time.monotonic()
                            self._nodes.started(node, spec)
                            self._waits(stream, False)
                            serving = courier.begin(connection.client, item)
                    case requests.Output():
                        lines.take(item)
                        stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                    case requests.Rewound():
                        lines.rewind(item)
                    case requests.Notice():
                        self._say(item.text)
                    case requests.JobEnded():
                        lines.flush()
                        if item.silenced:
                            raise _NodeSilent(item.text, node)
                        if (status := item.status) is not None and item.text:
                            self._say(f"{clean(line, 200)}: {item.text}")
                        differs = "a restart changed output that was printed" if lines.differs else ""
                        unserved = "a descriptor above 2 could not be served" if serving and serving.failed else ""
                        return _ending(item) or unserved or differs, node
        finally:
            if began:
                is_nowhere = status and set(task_lines.programs_of(line)).difference(spec.programs)
                self._nodes.ended(node, None if self.stopping or is_nowhere else status, time.monotonic() - began)
            self._one_ended.set()
            await items.aclose()
            if serving:
                serving.cancel()
            lines.flush()
        return "the connection to the engine was lost", node

    async def _follow(
        self, connection: _Connection, spec: RunSpec, lines: _Lines
    ) -> AsyncGenerator[tuple[Stream, object], None]:
        """Start a job, and yield what its terminal gets, also from the engines that replace this one."""
        job = None
        while True:
            client, stream = connection.client, None
            try:
                stream = client.attach(requests.Attach(job, lines.offsets)) if job else client.run(spec)
                self._streams.add(stream)
                async for item in stream:
                    if isinstance(item, requests.Attached):
                        if job and self.stopping:
                            stream.send(requests.SendSignal(signal.SIGTERM))
                        job = item.job
                    yield stream, item
                return
            except EngineUnreachable:
                await connection.renew(client)
                if stream and not job:
                    raise OmError("the engine was restarted before it had said whether this has started") from None
            finally:
                if stream:
                    self._streams.discard(stream)
                    self._waits(stream, False)

    def _waits(self, stream: Stream, waits: bool) -> None:
        (self._waiting.add if waits else self._waiting.discard)(stream)
        self.tally.waiting = len(self._waiting)
        self._draw()

    def _write(self, name: str, data: bytes) -> None:
        progress.show()
        target = sys.stderr.buffer if FDS[name] == 2 else sys.stdout.buffer
        target.write(data)
        target.flush()
        self._draw()

    def _say(self, text: str) -> None:
        progress.show()
        click.echo(f"omview: {clean(text, 400)}", err=True)

    def _draw(self) -> None:
        progress.show(self.tally.bar())


class _Lines:
    """Collects the output of one job, and prints whole lines."""

    def __init__(self, write: Callable[[str, bytes], None]) -> None:
        self._write = write
        self._had = dict.fromkeys(FDS, 0)
        self._kept = dict.fromkeys(FDS, b"")
        self._repeats = {name: Repeats() for name in FDS}

    @property
    def differs(self) -> bool:
        """Whether the job was restored to an earlier point and then wrote different output."""
        return any(one.differs for one in self._repeats.values())

    @property
    def offsets(self) -> tuple[int, int, int]:
        """How much of each stream has arrived, in the order of `Attach.offsets`."""
        return self._had["out"], self._had["err"], self._had["tty"]

    def take(self, item: requests.Output) -> None:
        """Add a chunk of output and print any complete lines. Bytes already received are skipped."""
        new = item.data[max(0, self._had[item.stream] - item.offset) :]
        self._had[item.stream] = max(self._had[item.stream], item.offset + len(item.data))
        kept = self._kept[item.stream] + self._repeats[item.stream].take(self._had[item.stream] - len(new), new)
        end = len(kept) if len(kept) > LINE_MOST else kept.rfind(b"\n") + 1
        if end:
            self._write(item.stream, kept[:end])
        self._kept[item.stream] = kept[end:]

    def rewind(self, item: requests.Rewound) -> None:
        """Prepare for a restarted job to send one output stream again from `item.offset`."""
        self._had[item.stream] = min(self._had[item.stream], item.offset)
        self._repeats[item.stream].rewind(item.offset)

    def flush(self) -> None:
        """Print the buffered output, with a final newline because another job's output may follow."""
        for name, kept in self._kept.items():
            if rest := kept + self._repeats[name].finish():
                self._write(name, rest + b"\n")
                self._kept[name] = b""


def _cores(view: ClusterView) -> int:
    return max(1, int(sum(node.sample.cores for node in view.nodes if node.state is NodeState.UP)))


def _ending(end: requests.JobEnded) -> str:
    if end.status is None:
        return end.text or "it is lost"
    return ending(end.status, "exit status ", "ended by ") if end.status else ""
