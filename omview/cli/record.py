"""`omview record`: records the jobs of a running cluster for `omview sim replay`."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from pathlib import Path

import click

from omcore.client import Client
from omcore.common.stored import replace_file
from omcore.errors import UsageError
from omcore.protocol.codec import to_json
from omcore.simulator.recording import Recorder, Recording
from omview import format as fmt
from omview.cli.connect import close_stream, with_client
from omview.cli.sizes import seconds

SAVED_S = 30.0


@click.command()
@click.argument("file")
@click.option(
    "--for", "length_s", callback=seconds, metavar="TIME", help="Stop after this time: 90s, 5m, 2h (default: at ^C)."
)
def record(file: str, length_s: float) -> None:
    """Record in FILE where jobs start and how much CPU they use, until ^C.

    `omview sim replay FILE` then shows how another policy would have done. FILE is written every 30 seconds and at the
    end. It contains the names of jobs, but none of their data.
    """
    path = Path(file)

    async def session(client: Client) -> Recording:
        recorder, stop = Recorder(), asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, stop.set)
        _save(path, recorder.recording())  # fail early if the file cannot be written
        work = asyncio.create_task(_follow(client, recorder, path))
        waiting = asyncio.create_task(stop.wait())
        try:
            await asyncio.wait({work, waiting}, timeout=length_s or None, return_when=asyncio.FIRST_COMPLETED)
            if work.done():
                work.result()
        finally:
            for task in (work, waiting):
                task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await work
            _save(path, recorder.recording())
        return recorder.recording()

    made = with_client(session)
    click.echo(
        f"{path}: {len(made.jobs)} jobs on {len(made.nodes)} nodes in {fmt.age(made.length_s)}, {made.moves} moves"
    )


async def _follow(client: Client, recorder: Recorder, path: Path) -> None:
    stream, saved = client.snapshots(), time.monotonic()
    try:
        async for view in stream:
            now = time.monotonic()
            recorder.take(view, now)
            if now - saved > SAVED_S:
                saved = now
                _save(path, recorder.recording())
    finally:
        await close_stream(stream)


def _save(path: Path, made: Recording) -> None:
    try:
        replace_file(path, to_json(made), sync=False, mode=0o666)
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {error.strerror}.") from error
