"""The part of `omview run` that hands a job or a list to the engine's queue."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

import click

from omcore.client import SocketClient
from omcore.engine.launch import connect_or_start
from omcore.errors import UsageError
from omcore.types import KNOWS_QUEUE, RunSpec, replace
from omview.terminal.descriptors import Passing


async def connect_to_queue() -> SocketClient:
    """Connect to the engine. Raises UsageError if it has no queue, since it would start jobs immediately."""
    client = await connect_or_start()
    if client.other_version and any(one.me and one.info.knows < KNOWS_QUEUE for one in (await client.snapshot()).nodes):
        await client.close()
        raise UsageError("The engine that runs here has no queue.", "omview serve --restart")
    return client


def without_pipes(passing: Passing) -> Passing:
    """Refuse the inherited descriptors that this process would have to relay: it exits before a queued job starts."""
    served = {one.number for one in passing.passed if one.kind in ("in", "out")}
    served |= {one.number for one in passing.passed if one.kind == "same" and one.same_as in served}
    refused = [f"descriptor {number} is not passed to a job that waits in the background" for number in sorted(served)]
    return Passing([one for one in passing.passed if one.number not in served], passing.refused + refused)


async def submit(path: str, lines: Sequence[str], spec: RunSpec, retries: int, at_once: int) -> None:
    """Queue the commands read from `path` as a task list, and print its id.  The default name is that of the file."""
    shown = "list" if path == "-" or path.startswith(("/dev/fd/", "/dev/stdin", "/proc/")) else os.path.basename(path)
    async with await connect_to_queue() as client:
        made = await client.submit(replace(spec, command=(shown,)), lines, retries, at_once)
    click.echo(made.job)
    if sys.stderr.isatty():
        count = f"{len(lines):,} task{' is' if len(lines) == 1 else 's are'}"
        click.echo(f"omview: {count} queued. To follow the list: omview wait {made.name}", err=True)
