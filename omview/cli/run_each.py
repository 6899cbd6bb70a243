"""`omview run --each FILE` without -d: queues the list, waits for it, and keeps its failed lines in a file."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
from collections.abc import Sequence
from pathlib import Path

import click

from omcore.client import connect as connect_again
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, OmError
from omcore.types import JobId, RunSpec
from omcore.users.own_files import write_file
from omview.cli.errors import INTERRUPTED
from omview.cli.list_reader import ListReader, say
from omview.cli.run_queue import Rules, queue_list
from omview.terminal.courier import Connect, Courier


def run_each(path: str, lines: Sequence[str], spec: RunSpec, rules: Rules, failed: str, connect: Connect) -> int:
    """Run the commands of the file `path`, each as `spec` says; return 0 if all succeeded."""
    is_nameless = not failed and (path == "-" or path.startswith(("/dev/", "/proc/")))
    for_failed = Path("failed" if is_nameless else failed or f"{path}.failed")
    work = Each(lines, spec, rules, path)
    lost = asyncio.run(work.run(connect, connect_again))
    where, not_done = "", work.tally.failed
    if not_done:
        where, data = str(for_failed), "".join(f"{line}\n" for line in not_done).encode()
        try:
            if is_nameless:
                where = _write_new(where, data)
            else:
                write_file(where, data, not _is_public(path, for_failed))
        except OSError as error:
            where = ""
            click.echo(f"omview: {clean(str(for_failed), 1000)} cannot be written: {error.strerror}", err=True)
    elif (
        not (work.stopping or is_nameless) and path != "-" and os.path.isfile(path)
    ):  # a pipe may be fed from that very file
        with contextlib.suppress(OSError):
            _remove_old_failures(for_failed, path, lines)
    click.echo(work.tally.summary(where), err=True)
    if lost is not None:
        raise lost
    return INTERRUPTED if work.stopping else 1 if not_done else 0


def _write_new(name: str, data: bytes) -> str:
    """Write a private file under the first free name of NAME, NAME.2 and so on, and return that.  Raises OSError."""
    number = 1
    while True:
        path = f"{name}.{number}" if number > 1 else name
        try:
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            number += 1
            continue
        with open(fd, "wb") as file:
            file.write(data)
        return path


def _is_public(source: str, copy: Path) -> bool:
    """Return whether all who can reach the directory of `copy` can read `source` already."""
    try:
        info, directory = os.stat(source), os.path.dirname(os.path.realpath(source))
        is_beside = os.path.samefile(directory, copy.parent)
    except OSError:
        return False
    return source != "-" and is_beside and stat.S_ISREG(info.st_mode) and info.st_mode & 0o044 == 0o044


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


def _output_is_kept() -> bool:
    """Return whether standard output goes to a file or a program, and not to a terminal or /dev/null."""
    try:
        return not stat.S_ISCHR(os.fstat(1).st_mode)
    except OSError:
        return False


class Each(ListReader):
    """A list of commands that run as `spec` says."""

    def __init__(self, lines: Sequence[str], spec: RunSpec, rules: Rules, path: str) -> None:
        courier = Courier(spec.descriptors, connect_again, say, many=True)
        super().__init__(lines, courier, prints_once=not rules.retries and _output_is_kept())
        self._spec, self._rules, self._path = spec, rules, path

    async def run(self, first: Connect, connect: Connect) -> OmError | None:
        """Run all commands, or those that began before ^C.  Return the error that cut this short.

        `first` may start an engine, and `connect` waits for one that restarts.  Raises `OmError` for a refused list.
        """
        try:
            job = await self._queue(first)
        except EngineUnreachable:  # it restarts; nothing runs of a list that nobody follows
            job = await self._queue(connect)
        loop = asyncio.get_running_loop()
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            loop.add_signal_handler(signal.SIGINT, self.stop)
        try:
            await self.follow(job, connect)
        except OmError as error:
            return error
        finally:
            loop.remove_signal_handler(signal.SIGINT)
        return None

    async def _queue(self, connect: Connect) -> JobId:
        async with await connect() as client:
            return (await queue_list(client, self._path, self.tally.lines, self._spec, self._rules)).job
