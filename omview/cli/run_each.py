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
from collections.abc import Callable, Sequence
from itertools import islice
from pathlib import Path
from typing import BinaryIO

import click
import msgspec

from omcore.client import SocketClient, Stream
from omcore.cluster.protocol import requests
from omcore.common.text import NotText, clean, decode
from omcore.errors import EngineUnreachable, OmError, UsageError
from omcore.host.users.own_files import write_file
from omcore.language.shell_commands import Unfinished, commands_of
from omcore.language.signals import ending
from omcore.types import Descriptor, NodeState, RunSpec, replace
from omview import format as fmt
from omview.cli import progress
from omview.cli.errors import INTERRUPTED
from omview.cli.input_files import read_at_most
from omview.terminal.courier import Connect, Courier
from omview.terminal.repeats import Repeats

MOST_AT_ONCE = 200
PER_CONNECTION = 32  # the engine allows 64 requests per connection
MOST_LINES = 1_000_000
MOST_BYTES = 512 << 20
LINE_MOST = 1 << 20  # unterminated lines are flushed at this size
FDS = {"out": 1, "err": 2, "tty": 1}

Make = Callable[[str], RunSpec]


class Tally(msgspec.Struct):
    """How many commands there are, how many ran, and how they ended."""

    total: int
    running: int = 0
    waiting: int = 0  # commands counted in `running` that are still in the engine's queue
    done: int = 0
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
        words = f"{self.total} commands in {took}: {self.done} done, {len(self.bad)} failed"
        return words + (f", they are in {where}" if where else "")


def run_each(
    path: str, lines: Sequence[str], spec: RunSpec, at_once: int, failed: str, connect: Connect, retries: int = 0
) -> int:
    """Run the commands of the file `path`, each as `spec` says; return 0 if all succeeded."""
    for_failed = Path(failed or ("failed" if path == "-" or path.startswith(("/dev/", "/proc/")) else f"{path}.failed"))
    work = Each(lines, lambda line: replace(spec, command=("/bin/sh", "-c", line)), at_once, spec.descriptors, retries)
    lost = asyncio.run(work.run(connect))
    tally = work.tally
    where = ""
    if tally.bad:
        where = str(for_failed)
        try:
            write_file(where, "".join(f"{line}\n" for line in tally.failed).encode())
        except OSError as error:
            where = ""
            click.echo(f"omview: {for_failed} cannot be written: {error.strerror}", err=True)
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
        click.echo(f"omview: {old} is not from this run; it was kept because it has other lines", err=True)
    elif matched:
        old.unlink()


def read_commands(path: str) -> list[str]:
    """Return the commands of a file (`-`: standard input) without blank lines and comments."""
    where = "Standard input" if path == "-" else path
    try:
        with contextlib.nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            text = decode(_read(file, where))
    except MemoryError:
        raise UsageError(f"{where} does not fit into memory. Nothing was run.", "Split it.") from None
    except NotText as error:
        raise UsageError(f"{where}, {error}. Nothing was run.", "Save it as UTF-8.") from error
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}.") from error
    try:
        lines = list(islice(commands_of(text.replace("\r\n", "\n")), MOST_LINES + 1))
    except Unfinished as error:
        hint = "Complete that command, or quote what the shell should not interpret."
        raise UsageError(f"{where}, {clean(str(error), 200)}. Nothing was run.", hint) from error
    if not lines:
        raise UsageError(
            f"There is no command in {path}.", "Write one command per line, as you would type it in a shell."
        )
    if len(lines) > MOST_LINES:
        raise UsageError(f"{path} has more than {MOST_LINES} commands.", "Split it.")
    return lines


def _read(file: BinaryIO, where: str) -> bytes:
    if (data := read_at_most(file, MOST_BYTES)) is None:
        raise UsageError(f"{where} is larger than {MOST_BYTES >> 20} MiB. Nothing was run.", "Split it.")
    return data


class Each:
    """Runs a list of commands as jobs. `make(line)` builds each RunSpec; `at_once=0` means one per cluster core."""

    def __init__(
        self, lines: Sequence[str], make: Make, at_once: int, descriptors: Sequence[Descriptor] = (), retries: int = 0
    ) -> None:
        self._retries = retries
        self._waiting: set[Stream] = set()
        self._descriptors = descriptors
        self._queue = list(reversed(list(enumerate(lines))))
        self._make = make
        self._at_once = at_once
        self._streams: set[Stream] = set()
        self._lost: EngineUnreachable | None = None
        self._told = False  # whether the reason for waiting was printed
        self.stopping = False
        self.tally = Tally(len(lines))

    async def run(self, connect: Connect) -> EngineUnreachable | None:
        """Run all commands, or those that began before ^C; return the error if the engine went away."""
        clients = [await connect()]
        at_once = min(self._at_once or await _cores(clients[0]), MOST_AT_ONCE, len(self._queue))
        courier = Courier(self._descriptors, connect, self._say, many=True)
        each = 2 if courier.ends else 1  # open requests per job
        at_once, per_connection = min(at_once, MOST_AT_ONCE // each), PER_CONNECTION // each
        clients += [await connect() for _ in range(1, -(-at_once // per_connection))]
        loop = asyncio.get_running_loop()
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            loop.add_signal_handler(signal.SIGINT, self._stop)
        try:
            async with asyncio.TaskGroup() as group:
                for number in range(at_once):
                    group.create_task(self._work(clients[number // per_connection], courier))
        except ExceptionGroup as errors:
            if all(isinstance(error, BrokenPipeError) for error in errors.exceptions):  # as with `| head`
                raise errors.exceptions[0] from None
            raise
        finally:
            loop.remove_signal_handler(signal.SIGINT)
            progress.show()
            for client in clients:
                await client.close()
        self.tally.bad.update(self._queue)  # never begun
        return self._lost

    def _stop(self) -> None:
        """Start no more commands after ^C, and ask the running ones to end."""
        self.stopping = True
        for stream in self._streams:
            stream.send(requests.SendSignal(signal.SIGTERM))

    async def _work(self, client: SocketClient, courier: Courier) -> None:
        while self._queue and not self.stopping and self._lost is None:
            number, line = self._queue.pop()
            self.tally.running += 1
            self._draw()
            why = ""
            try:
                for _ in range(1 + self._retries):
                    if not (why := await self._one(client, line, courier)) or self.stopping:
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

    async def _one(self, client: SocketClient, line: str, courier: Courier) -> str:
        """Run one command; return why it failed, or ""."""
        stream = client.run(replace(self._make(line), batch=True))
        lines = _Lines(self._write)
        self._streams.add(stream)
        serving = None
        try:
            async for item in stream:
                match item:
                    case requests.Waiting():
                        self._waits(stream, True)
                        if item.text and not self._told and self.tally.waiting == self.tally.running:
                            self._told = True
                            self._say(f"the next line {item.text.partition(' ')[2]}")
                    case requests.Attached():
                        self._waits(stream, False)
                        stream.send(requests.Input(0, b"", True))
                        serving = courier.begin(client, item)
                    case requests.Output():
                        lines.take(item)
                        stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                    case requests.Rewound():
                        lines.rewind(item)
                    case requests.Notice():
                        self._say(item.text)
                    case requests.JobEnded():
                        lines.flush()
                        if serving and serving.failed:
                            return _ending(item) or "a descriptor above 2 could not be served"
                        return _ending(item) or ("a restart changed output that was printed" if lines.differs else "")
        finally:
            self._streams.discard(stream)
            self._waits(stream, False)
            if serving:
                serving.cancel()
            lines.flush()
        return "the connection to the engine was lost"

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


async def _cores(client: SocketClient) -> int:
    nodes = (await client.snapshot()).nodes
    return max(1, int(sum(node.sample.cores for node in nodes if node.state is NodeState.UP)))


def _ending(end: requests.JobEnded) -> str:
    if end.status is None:
        return end.text or "it is lost"
    return ending(end.status, "exit status ", "ended by ") if end.status else ""
