"""Commands on lists of tasks: `omview tasks` and `retry`, and `logs` of a list.  Fields of --json: docs/json.md."""

from __future__ import annotations

import sys

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.language.signals import ending
from omcore.types import JobView, TaskView
from omview import format as fmt
from omview.cli.connect import view_with, with_client
from omview.cli.find import find_job
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.json_text import Json

STYLES = {"failed": "bad", "cancelled": "busy", "waiting": "faint"}


@click.command()
@click.argument("job", metavar="LIST")
@click.option("--failed", is_flag=True, help="Only the tasks that have failed.")
@as_json
def tasks(job: str, failed: bool, as_json: bool) -> None:
    """List the tasks of a list, with the status, time and node of each."""

    async def read(client: Client) -> tuple[JobView, list[TaskView]]:
        found = find_job(await view_with(client, job), job)
        return found, [task async for task in client.tasks(found.id, "failed" if failed else None)]

    found, rows = with_client(read)
    if as_json:
        print_json([task_fields(task) for task in rows])
    elif rows:
        columns = Column("TASK"), Column("STATE"), Column("TIME", "right"), Column("NODE"), Column("RUNS", "right", 1)
        print_table((*columns, Column("COMMAND", cut=True)), [_row(found.name, task) for task in rows])
        for task in (task for task in rows if task.note):
            click.echo(clean(f"! {found.name}.{task.number}: {task.note}", 600), err=True)
    else:
        click.echo(f"{found.name} has no failed tasks.")


def _row(name: str, task: TaskView) -> list[Cell | str]:
    state = f"failed {ending(task.status)}" if task.state == "failed" and task.status else task.state
    run = (fmt.age(task.took_s), task.node, str(task.runs)) if task.runs else ("·",) * 3
    return [f"{name}.{task.number}", Cell(state, STYLES.get(task.state, "")), *run, task.command]


def task_fields(task: TaskView) -> Json:
    """Return a task for --json."""
    return {
        "number": task.number,
        "command": task.command,
        "state": task.state,
        "runs": task.runs,
        "status": task.status if task.runs else None,
        "node": (task.node or None) if task.runs else None,
        "started": round(task.started, 3) if task.runs else None,
        "took_s": round(task.took_s, 3) if task.runs else None,
        "note": task.note or None,
    }


@click.command()
@click.argument("job", metavar="LIST")
def retry(job: str) -> None:
    """Run the failed and cancelled tasks of a list again.  Those that are done are not repeated."""

    async def session(client: Client) -> str:
        return await client.retry(find_job(await view_with(client, job), job).id)

    click.echo(clean(with_client(session), 400))


async def print_output(client: Client, found: JobView, number: int | None) -> None:
    """Print the saved output of one task, or of all tasks in order if `number` is None."""
    numbers = [task.number async for task in client.tasks(found.id) if task.runs] if number is None else [number]
    for one in numbers:
        offsets, more = [0, 0], True
        while more:
            piece = await client.task_output(found.id, one, (offsets[0], offsets[1], 0))
            for stream, target in enumerate((sys.stdout.buffer, sys.stderr.buffer)):
                at, data = piece.streams[stream]
                if at > offsets[stream]:
                    lost = f"{at - offsets[stream]:,} bytes of {found.name}.{one}"
                    click.echo(f"omview: the first {lost} were not kept; see the setting keep_log_bytes", err=True)
                target.write(data)
                target.flush()
                offsets[stream] = at + len(data)
            more = piece.more
