"""Jobs in doubt, which only a person can settle, and stopped copies that wait for a decision."""

from __future__ import annotations

import time
from collections.abc import Iterable

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.types import ClusterView, DoubtView, JobState, JobView, Protection, StoppedView
from omcore.types.jobs import LEAVES
from omcore.types.queue import STALLED
from omcore.types.saved import FOR_ROOM
from omview import format as fmt
from omview.cli.connect import first_view, with_client
from omview.cli.find import SHORT_ID, find_node, node_name
from omview.cli.output import Cell, Column, paint, print_json, print_table, wants_colour
from omview.cli.staying import sentence
from omview.json_text import Json
from omview.model.job_rows import row_label
from omview.model.workflows import Folded

WAITS_FOR = {
    "frozen": "being sent",
    "sealed": "confirmation from the destination or its home",
    "invited": "its images",
    "held": "the source's copy to end",
    "restoring": "its restore",
    "ready": "confirmation from its home",
    "void": "confirmation from the source",
    "parked": "a successful restore",
}


def say_doubts(jobs: Iterable[JobView], flows: Iterable[Folded] = ()) -> None:
    """Print notes on the jobs that need attention, such as those in doubt, lost or suspended.

    Where the row of one of `flows` is among the jobs, it speaks for its steps.
    """
    jobs = tuple(jobs)
    stalled = {job.id for job in jobs if job.note_about == STALLED}
    stalled |= {job.id for one in flows if one.row.id in stalled for job in one.members if job.note_about == STALLED}
    for job in jobs:
        if job.task_of in stalled and job.doubt and (job.doubt.runs or job.doubt.unheard_s is not None):
            continue  # its list speaks for all its tasks
        if job.doubt is not None:
            for line in doubt_lines(job, job.doubt):
                click.echo(line)
        elif job.note_about == STALLED:
            click.echo(f"\n{stall_line(job)}")
        elif job.state is JobState.LOST and job.note:
            click.echo(f"\n{paint(f'× {job.name or job.id[:SHORT_ID]} is', 'bad', wants_colour())} {job.note}.")
        elif job.suspended and job.suspended != FOR_ROOM:  # that one resumes automatically
            click.echo(f"\n{job.name} is suspended {clean(job.suspended, 40)}. To resume it: omview resume {job.name}")
        elif job.note_about == "input":
            click.echo(f"\n{paint(f'! {job.name}:', 'busy', wants_colour())} {clean(job.note, 1000)}")
        elif job.files_note:
            click.echo(f"\n{paint(f'! {job.name}:', 'busy', wants_colour())} {clean(job.files_note, 1000)}.")
        elif job.staying and job.staying[0].why != LEAVES and not (job.wishes.together or job.locked):
            click.echo(f"\nSome processes of {job.name} stay with it: {sentence(job.staying[0])}")
        if job.checkpoints and job.state not in (JobState.LOST, JobState.ENDED):
            _say_checkpoints(job, job.checkpoints)


def stall_line(job: JobView) -> str:
    """Return the line that says what a stalled job or list waits for."""
    head = f"! {row_label(job)} is {STALLED}:" if job.stalled else f"! {row_label(job)}:"
    return f"{paint(head, 'busy', wants_colour())} {clean(job.note, 1000)}"


def _say_checkpoints(job: JobView, checkpoints: Protection) -> None:
    if job.doubt is not None and job.doubt.unheard_s is not None and checkpoints.age_s is not None:
        click.echo(f"    omview restore {job.name}: resume it from its last checkpoint (asks first)")
    elif checkpoints.failed and job.note_about not in ("input", STALLED):  # that note is printed already
        click.echo(f"\n{paint(f'! {job.name}:', 'busy', wants_colour())} {clean(job.note, 1000)}.")


def doubt_lines(job: JobView, doubt: DoubtView) -> list[str]:
    """Return the lines that describe a job in doubt and the user's choices."""
    name = job.name or job.id[:SHORT_ID]
    head = "without a home" if doubt.runs else "waits" if doubt.waits else "in doubt"
    head = head if doubt.unheard_s is None else "may be lost"
    cut = f" Frozen at {cut_time(doubt.cut_age_s)}." if doubt.cut_age_s is not None else ""
    lines = [
        "",
        f"{paint(f'! {name} {head}:', 'bad' if not doubt.waits else 'busy', wants_colour())} {doubt.text}.{cut}",
    ]
    if job.part_of and doubt.unheard_s is not None:
        lines.append("    Its job waits for it. Once it is given up, its parent sees a child that was killed.")
    words = [f"omview resolve {name} {choice.word}" for choice in doubt.choices]
    width = max(map(len, words), default=0)
    lines += [f"    {word:<{width}}   {choice.meaning}" for word, choice in zip(words, doubt.choices, strict=True)]
    return lines


def cut_time(age_s: float) -> str:
    """Format the time of a freeze `age_s` seconds ago, with the date unless it was today."""
    then, now = time.localtime(time.time() - age_s), time.localtime()
    return time.strftime("%H:%M:%S" if then[:3] == now[:3] else "%Y-%m-%d %H:%M:%S", then)


def doubt_fields(view: ClusterView, doubt: DoubtView) -> Json:
    """Return the details of a job in doubt as an object for --json."""
    return {
        "text": doubt.text,
        "waits": doubt.waits,
        "runs": doubt.runs,
        "unheard_s": round(doubt.unheard_s, 3) if doubt.unheard_s is not None else None,
        "cut_age_s": round(doubt.cut_age_s, 3) if doubt.cut_age_s is not None else None,
        "holder": node_name(view, doubt.holder),
        "missing": node_name(view, doubt.missing),
        "choices": [{"word": choice.word, "meaning": choice.meaning} for choice in doubt.choices],
    }


def list_stopped(only: Iterable[str], most: int | None, as_json: bool) -> None:
    """Print up to `most` stopped copies of jobs, on the nodes named in `only` or else on all that answer."""

    async def look(client: Client) -> tuple[ClusterView, list[StoppedView]]:
        view = await first_view(client)
        return view, [stopped async for stopped in client.stopped()]

    view, nodes = with_client(look)
    if wanted := {find_node(view, word).number for word in only}:
        nodes = [node for node in nodes if node.node in wanted]
    copies = [(node, copy) for node in nodes for copy in node.copies][:most]
    names = {job.id: job.name for job in view.jobs}
    keys = {node.id: node.name for node in view.nodes}
    if as_json:
        print_json(
            [
                {
                    "job": copy.job,
                    "name": names.get(copy.job),
                    "node": node.name,
                    "state": copy.state,
                    "home": keys.get(copy.home),
                    "peer": keys.get(copy.peer),
                    "epoch": list(copy.epoch),
                    "images_bytes": copy.images_bytes,
                    "rss_bytes": copy.rss_bytes,
                    "age_s": round(copy.age_s, 3) if copy.age_s is not None else None,
                }
                for node, copy in copies
            ]
        )
    else:
        rows: list[list[Cell | str]] = [
            [
                copy.job[:SHORT_ID],
                Cell(names.get(copy.job) or "", "bold"),
                node.name,
                copy.state,
                fmt.mem(copy.images_bytes),
                fmt.mem(copy.rss_bytes),
                fmt.age(copy.age_s) if copy.age_s is not None else "",
                keys.get(copy.home, "?"),
                keys.get(copy.peer, ""),
                WAITS_FOR.get(copy.state, ""),
            ]
            for node, copy in copies
        ]
        if rows:
            print_table(COLUMNS, rows)
        else:
            click.echo("No stopped copies.")
    for node in nodes:
        if node.error:
            click.echo(f"omview: {node.error}", err=True)


COLUMNS = (
    Column("ID"),
    Column("NAME", cut=True),
    Column("ON"),
    Column("STATE"),
    Column("IMAGES", "right"),
    Column("MEMORY", "right"),
    Column("AGE", "right", keep=4),
    Column("HOME", keep=5),
    Column("OTHER END", keep=3),
    Column("WAITS FOR", keep=2),
)
