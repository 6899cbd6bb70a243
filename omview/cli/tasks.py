"""`omview tasks`: shows the tasks of a list.  Fields of --json: docs/reference/json.md."""

from __future__ import annotations

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.language.signals import ending
from omcore.types import JobView, TaskView
from omview import format as fmt
from omview.cli import failures
from omview.cli.connect import patiently, view_of
from omview.cli.find import find_job
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.json_text import Json

STYLES = {"failed": "bad", "cancelled": "busy", "waiting": "faint"}


@click.command()
@click.argument("job", metavar="LIST")
@click.option("--failed", is_flag=True, help="Only the tasks that have failed.")
@as_json
def tasks(job: str, failed: bool, as_json: bool) -> None:
    """List the tasks of a list, with the status, time and node of each.

    A failed task also has the last line of its stderr. Equal errors are counted below the table.
    """

    async def read(client: Client) -> tuple[JobView, list[TaskView]]:
        found = find_job(await view_of(client, job), job)
        return found, [task async for task in client.tasks(found.id, "failed" if failed else None)]

    found, rows = patiently(read)
    if as_json:
        print_json([task_fields(task) for task in rows])
    elif rows:
        columns = Column("TASK"), Column("STATE"), Column("TIME", "right"), Column("NODE"), Column("RUNS", "right", 1)
        errors = [Column("ERROR", cut=True)] * any(task.error for task in rows)
        table = [_row(found.name, task) + [task.error] * len(errors) for task in rows]
        print_table((*columns, Column("COMMAND", cut=True), *errors), table)
        for task in (task for task in rows if task.note):
            click.echo(clean(f"! {found.name}.{task.number}: {task.note}", 600), err=True)
        for line in failures.counted(rows):
            click.echo(line, err=True)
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
        "error": task.error or None,
    }
