"""`omview tasks`: shows the tasks of a list.  Fields of --json: docs/reference/json.md."""

from __future__ import annotations

import time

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
from omview.model.use import needed

LEAST = 22  # cells of a command and of an error; the figures give way to them
STYLES = {"failed": "bad", "cancelled": "busy", "waiting": "faint"}


@click.command()
@click.argument("job", metavar="LIST")
@click.option("--failed", is_flag=True, help="Only the tasks that have failed.")
@as_json
def tasks(job: str, failed: bool, as_json: bool) -> None:
    """List the tasks of a list, with the status, time, node, CPU time and peak memory of each.

    A failed task also has the last line of its stderr. Equal errors are counted below the table, and a last line
    compares what the tasks have asked for with the most that one has used.
    """

    async def read(client: Client) -> tuple[JobView, list[TaskView]]:
        found = find_job(await view_of(client, job), job)
        return found, [task async for task in client.tasks(found.id, "failed" if failed else None)]

    found, rows = patiently(read)
    if as_json:
        print_json([task_fields(task) for task in rows])
    elif rows:
        columns = Column("TASK"), Column("STATE"), Column("TIME", "right"), Column("NODE"), Column("RUNS", "right", 1)
        use = Column("ENDED", keep=4), Column("CPU-TIME", "right", 3), Column("PEAK", "right", 2)
        errors = [Column("ERROR", cut=True, least=LEAST)] * any(task.error for task in rows)
        table = [_row(found.name, task) + [task.error] * len(errors) for task in rows]
        print_table((*columns, *use, Column("COMMAND", cut=True, least=LEAST), *errors), table)
        for task in (task for task in rows if task.note):
            click.echo(clean(f"! {found.name}.{task.number}: {task.note}", 600), err=True)
        for line in failures.counted(rows):
            click.echo(line, err=True)
        if words := needed(found):
            click.echo(f"Each task {words}.", err=True)
    else:
        click.echo(f"{found.name} has no failed tasks.")


def _row(name: str, task: TaskView) -> list[Cell | str]:
    state = f"failed {ending(task.status)}" if task.state == "failed" and task.status else task.state
    run = (fmt.age(task.took_s), task.node, str(task.runs)) if task.runs else ("·",) * 3
    return [f"{name}.{task.number}", Cell(state, STYLES.get(task.state, "")), *run, *_use(task), task.command]


def _use(task: TaskView) -> tuple[str, str, str]:
    return (
        fmt.stamp(task.ended, time.time()).strip() if task.ended else "·",
        "·" if task.cpu_s is None else fmt.gain(task.cpu_s),
        fmt.mem(task.peak_bytes) if task.peak_bytes else "·",
    )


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
        "ended": round(task.ended, 3) or None,
        "cpu_s": None if task.cpu_s is None else round(task.cpu_s, 3),
        "peak_bytes": task.peak_bytes,
        "reason": task.reason or None,
    }
