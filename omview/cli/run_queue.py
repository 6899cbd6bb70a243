"""The part of `omview run` that hands a job or a list to the engine's queue."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import NamedTuple

import click

from omcore.client import SocketClient
from omcore.common.text import clean
from omcore.engine.launch import connect_or_start
from omcore.errors import UsageError
from omcore.language.home_directory import split_home
from omcore.language.placeholders import letters_in
from omcore.language.task_lines import POSIX_SHELL
from omcore.protocol import requests
from omcore.types import JobId, OutputFiles, RunSpec, replace
from omview.cli.connect import first_view, view_of
from omview.cli.find import find_job, node_name
from omview.cli.list_file import is_shell_line
from omview.terminal.descriptors import Passing


class Rules(NamedTuple):
    """How the lines of a list run."""

    at_once: int = 0  # 0: one for each core
    retries: int = 0
    max_fails: int = 0
    shell: tuple[str, ...] = POSIX_SHELL
    template: tuple[str, ...] = ()  # the command of which each line is an argument


def output_files(name: str | None, is_list: bool) -> OutputFiles | None:
    """Return the files for --output.  Raises UsageError if the tasks of a list would overwrite each other's."""
    if name == "":
        raise click.UsageError("--output needs the name of a file.")
    if name and is_list and "a" not in letters_in(name) and name != os.devnull:
        raise UsageError("All tasks would overwrite the same file.", "Put %a, the task's number, into --output.")
    home, rest = split_home(name or "")
    return OutputFiles(home.replace("%", "%%") + rest) if name else None


async def prepare(after: Sequence[str]) -> tuple[JobId, ...]:
    """Return the ids of the jobs for --after."""
    async with await connect_or_start() as client:
        view = await view_of(client, *after)
    jobs = [find_job(view, word) for word in after]
    if other := next((job for job in jobs if job.home != view.number), None):
        home = node_name(view, other.home)
        raise UsageError(
            f"Only a job of {home} can wait for {other.name}, which has its home there.", f"Run this on {home}."
        )
    return tuple(job.id for job in jobs)


async def why_no_restart() -> str:
    """Return a warning if work would wait for a silent node."""
    async with await connect_or_start() as client:
        others = [node for node in (await first_view(client)).nodes if not node.me]
    if len(others) != 1:
        return ""
    name = others[0].name
    return f"with only two nodes, work on {name} waits if that goes silent. If it is off: omview resolve all off {name}"


def without_pipes(passing: Passing) -> Passing:
    """Refuse the inherited descriptors that this process would have to relay: it exits before a queued job starts."""
    served = {one.number for one in passing.passed if one.kind in ("in", "out")}
    served |= {one.number for one in passing.passed if one.kind == "same" and one.same_as in served}
    refused = [f"descriptor {number} is not passed to a job that waits in the background" for number in sorted(served)]
    return Passing([one for one in passing.passed if one.number not in served], passing.refused + refused)


async def queue_list(
    client: SocketClient, path: str, lines: Sequence[str], spec: RunSpec, rules: Rules
) -> requests.Attached:
    """Queue the commands read from `path` as a task list.

    The default name is that of the file, or of the template's program.  A file of arguments has no lines to correct.
    """
    is_file = not rules.template and path != "-" and not path.startswith(("/dev/fd/", "/dev/stdin", "/proc/"))
    shown = tuple(rules.template[0].split()) if is_shell_line(rules.template) else rules.template
    spec = replace(spec, command=shown or (os.path.basename(path) if is_file else "list",))
    source = os.path.realpath(path) if is_file and spec.detach else ""  # noqa: ASYNC240  # nothing else runs meanwhile
    made = await client.submit(
        spec,
        lines,
        rules.retries,
        rules.at_once,
        shell_command=rules.shell,
        max_fails=rules.max_fails,
        source=source,
        foreground=not spec.detach,
    )
    if made.remark:
        click.echo(f"omview: {clean(made.remark, 1000)}", err=True)
    return made


async def submit(path: str, lines: Sequence[str], spec: RunSpec, rules: Rules) -> None:
    """Queue a list that outlives this command, and print its id."""
    async with await connect_or_start() as client:
        made = await queue_list(client, path, lines, spec, rules)
    click.echo(made.job)
    if sys.stderr.isatty():
        count = f"{len(lines):,} task{' is' if len(lines) == 1 else 's are'}"
        click.echo(f"omview: {count} queued. To follow the list: omview wait {made.name}", err=True)
