"""The listings: `omview nodes`, `omview jobs`, `omview ps`. Fields of their --json: docs/reference/json.md."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import sys
import time
from collections.abc import Container, Mapping, Sequence
from typing import get_args

import click
import msgspec

from omcore.client import Client
from omcore.host.linux.user_name import user_name
from omcore.language.ends import job_reason
from omcore.language.fields import NODES, PROCESSES, Seen, root_of
from omcore.language.query import parse, split
from omcore.language.signals import ending
from omcore.types import (
    ClusterView,
    JobId,
    JobState,
    JobView,
    Movable,
    NodeState,
    NodeView,
    ProcKey,
    ProcView,
    Protection,
    QueueView,
    TaskState,
    replace,
)
from omcore.types.nodes import TICKET_EXPIRED
from omcore.types.queue import STALLED, UNUSABLE
from omview.cli.connect import close_stream, first_view, listed_view, patiently, whole_view, with_client
from omview.cli.doubts import doubt_fields, list_stopped, say_doubts, stall_line
from omview.cli.find import SHORT_ID, find_node, node_name
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.cli.workflow_rows import batch_fields, failure_lines
from omview.format import age, cpu_time, stamp
from omview.format import cpu as percent
from omview.format import mem as memory
from omview.json_text import Json
from omview.model.job_rows import JOBS, command_line, recent_failures, row_label
from omview.model.parts import Families, is_deputy
from omview.model.terminals import ways_back, without_terminal
from omview.model.workflows import error_of, folded, titles, workflows

PROCESSES_WITHIN_S = 4.0  # a node that has not answered by then is named as missing
SILENT_S = 1.0
"""How long to wait for silent nodes after the last other node answered. Live nodes start answering within 0.1 s."""
WHERE_USED = ("disk_bps", "net_bps", "gpu_percent", "gpu_bytes", "container")  # fields that idle processes lack
RATES = re.compile(r"\b(?:disk|net|gpu)[<>=!]", re.IGNORECASE)  # filters on rates, which the first sample lacks
JOB_FILTERS = replace(JOBS, flags=PROCESSES.flags, search=PROCESSES.search)  # a bare word is a part of a name
OF_THE_PAST = re.compile(r"(?:started|ended|peak)[<>=!]|state=", re.IGNORECASE)  # filters that imply --all
ALL_OF_PS = (("aux",), ("ax",), ("auxww",), ("axu",))  # what people type to make ps(1) list all
SORTS = {
    "cpu": lambda row: -row.cpu_percent,
    "mem": lambda row: -row.rss_bytes,
    "time": lambda row: -row.cpu_time_s,
    "pid": lambda row: row.key.pid,
    "node": lambda row: (row.key.node, -row.cpu_percent),
    "name": lambda row: row.name.lower(),
}

filtered = click.argument("words", nargs=-1, metavar="[FILTER]...")


@click.command()
@filtered
@as_json
def nodes(words: tuple[str, ...], as_json: bool) -> None:
    """List the nodes with their loads.

    LOAD is runnable tasks per core: above 1.00, tasks wait for a CPU. OWN counts the node's own jobs that run on it,
    GUESTS the jobs of other nodes, and AWAY its jobs that run elsewhere. AGE is the age of these values. For FILTER,
    see `omview help filters`.
    """
    test = parse(" ".join(words), NODES)
    view = with_client(first_view)
    chosen = [node for node in view.nodes if test is None or test(node)]
    if as_json:
        print_json([node_fields(node) for node in chosen])
    else:
        _print_nodes(chosen, view.warnings)
        for job in (job for job in view.jobs if job.note_about == STALLED and not job.task_of):
            click.echo(stall_line(job), err=True)


@click.command()
@filtered
@click.option("--all", "-a", "everything", is_flag=True, help="Include ended jobs, and the running tasks of lists.")
@as_json
def jobs(words: tuple[str, ...], everything: bool, as_json: bool) -> None:
    """List the jobs of the cluster: where each started (HOME) and where it runs now (ON).

    A workflow is one row; its name as FILTER lists its steps.
    Lists and jobs that have failed stay for up to three days, or until their name is used again.
    A filter such as 'movable cpu>50 home=ash' keeps those that match; if none does, it shows the ended ones that do.

    With --all, the latest comes last, and each row has its start, its end, its CPU time and its peak memory. A filter
    such as state=failed or 'ended<12h' implies --all.
    """
    test = parse(" ".join(words), JOB_FILTERS)
    everything = everything or any(OF_THE_PAST.match(word.plain) for word in split(" ".join(words)))
    view = patiently(whole_view if everything else listed_view)
    families, flows, rows = Families(view), workflows(view.jobs), list(view.jobs)
    named = next((one for one in flows.values() if words == (one.row.name,)), None)
    if named and not as_json:
        _print_jobs(view, families, [named.row, *named.members], with_record=everything)
        return
    if not (everything or words or as_json):
        rows = folded(view.jobs, flows.values())
    failed = [] if as_json else recent_failures(rows, time.time())
    chosen = [job for job in rows if everything or job.state is not JobState.ENDED or job in failed]
    if not (everything or words or as_json):  # a task has a row of its own only if it needs attention
        chosen = [job for job in chosen if not job.task_of or job.state_word not in ("starting", "running", "moving")]
    chosen = [job for job in chosen if test is None or test(_seen(view, root_of(families.summed(job)), job))]
    if test is not None and not (chosen or as_json):
        chosen = [job for job in view.jobs if test(_seen(view, root_of(job), job))]
    chosen = families.with_parts(sorted(chosen, key=_in_time) if everything else chosen)
    if as_json:
        print_json([job_fields(view, job) for job in chosen])
    elif chosen:
        _print_jobs(view, families, chosen, with_record=everything)
    elif words:
        click.echo("No job matches.")
    else:
        click.echo("No jobs. Start one: omview run -- COMMAND")
    if not as_json:
        say_doubts(chosen, flows.values())
        if closed := ways_back(view, [job for job in without_terminal(view) if job in chosen]):
            click.echo("\n".join(("", *closed)))
        reads_all, user = view.engine != "system" or os.getuid() == 0, user_name(os.getuid())
        readable = [job for job in chosen if reads_all or job.user == user]  # the advice is to read their output
        for flow in (one for one in flows.values() if one.row in readable):
            for line in failure_lines(flow):
                click.echo(line, err=True)
        if last := next((job for job in failed if job in readable and job.id not in flows), None):
            command = (
                f"tasks {last.name} --failed"
                if last.queue and last.queue.is_list and not error_of(last)
                else f"logs {last.name}"
            )
            click.echo(f"omview: {last.name} has failed. See: omview {command}", err=True)
        for warning in (text for text in view.warnings if text.startswith((UNUSABLE, TICKET_EXPIRED))):
            click.echo(f"\n! {warning}")


def _in_time(job: JobView) -> tuple[bool, float]:
    """Return a sort key: ended jobs by their ends, and then the others by their starts."""
    is_over = job.state in (JobState.ENDED, JobState.LOST)
    return not is_over, job.ended_at if is_over else job.started_at or time.time() - job.age_s


@click.command()
@filtered
@click.option("--node", "-N", "only", multiple=True, metavar="NODE", help="Only this node (name or number).")
@click.option("--jobs", "only_jobs", is_flag=True, help="Only processes that belong to jobs.")
@click.option("--sort", type=click.Choice(list(SORTS)), default="cpu", show_default=True)
@click.option("--stopped", is_flag=True, help="List the stopped copies of jobs instead, with their sizes.")
@click.option("-n", "rows", type=click.IntRange(min=1), metavar="ROWS", help="At most this many rows.")
@as_json
def ps(
    words: tuple[str, ...],
    only: tuple[str, ...],
    only_jobs: bool,
    sort: str,
    stopped: bool,
    rows: int | None,
    as_json: bool,
) -> None:
    """List the processes of all nodes, busiest first, and then any jobs whose move is in doubt.

    A terminal gets one screenful, and a pipe all rows. For FILTER, see `omview help filters`.
    """
    test = parse("" if words in ALL_OF_PS else " ".join(words), PROCESSES)
    if stopped:
        if test is not None:
            click.echo("omview: the filter is ignored with --stopped.", err=True)
        list_stopped(only, rows, as_json)
        return

    async def look(client: Client) -> tuple[ClusterView, list[ProcView], set[int]]:
        view = await first_view(client)
        wanted = {find_node(view, word).number for word in only}
        if not wanted:
            wanted = {node.number for node in view.nodes if node.state is not NodeState.LOST}
        return view, *await gather_processes(client, wanted, rates=bool(RATES.search(" ".join(words))))

    view, found, missing = with_client(look)
    chosen = [row for row in found if (row.job or not only_jobs) and not is_deputy(row)]
    if test is not None:
        by_id = {job.id: job for job in view.jobs}
        chosen = [row for row in chosen if test(_seen(view, row, by_id.get(row.job) if row.job else None))]
    chosen.sort(key=lambda row: (row.key.node, row.key.pid))
    chosen.sort(key=SORTS[sort])
    if rows is None and sys.stdout.isatty() and not as_json:
        rows = max(1, shutil.get_terminal_size().lines - 3)
    if as_json:
        print_json([proc_fields(view, row) for row in chosen[:rows]])
    else:
        _print_processes(view, chosen[:rows])
        say_doubts(view.jobs)
    for number in sorted(missing):
        click.echo(f"omview: {node_name(view, number)} did not answer in time.", err=True)


def _seen(view: ClusterView, row: ProcView, job: JobView | None) -> Seen:
    return Seen(row, job, node_name(view, row.key.node), node_name(view, job.home) if job else "")


async def gather_processes(client: Client, wanted: set[int], rates: bool = False) -> tuple[list[ProcView], set[int]]:
    """Return the processes of the `wanted` nodes, and the nodes that did not answer in time.

    CPU usage takes two samples, so wait for a second list if a node's first shows none. With `rates`, wait for the full
    timeout, because traffic is only sampled every few seconds.
    """
    rows: dict[ProcKey, ProcView] = {}
    rounds = dict.fromkeys(wanted, 0)
    missing: set[int] = set()
    stream = client.processes(tuple(sorted(wanted)))
    clock = asyncio.get_running_loop().time
    began = clock()

    def complete(heard: dict[int, int]) -> bool:
        busy = {row.key.node for row in rows.values() if row.cpu_percent > 0}
        return not rates and all(node in missing or n > 1 or (n == 1 and node in busy) for node, n in heard.items())

    try:
        async with asyncio.timeout(PROCESSES_WITHIN_S) as patience:
            last = began  # the latest time at which a node first answered
            async for delta in stream:
                if delta.full:
                    rows = {key: row for key, row in rows.items() if key.node not in delta.nodes}
                rows.update((row.key, row) for row in delta.changed)
                for key in delta.gone:
                    rows.pop(key, None)
                missing |= set(delta.missing) & wanted
                for node in delta.nodes:
                    last = last if rounds.get(node) else clock()
                    rounds[node] = rounds.get(node, 0) + 1
                if complete(rounds):
                    break
                if complete({node: n for node, n in rounds.items() if n}):  # only silent nodes remain
                    patience.reschedule(min(last + SILENT_S, began + PROCESSES_WITHIN_S))
    except TimeoutError:
        missing |= {node for node, heard in rounds.items() if not heard}
    finally:
        await close_stream(stream)
    return [row for row in rows.values() if row.key.node in wanted], missing


def node_fields(node: NodeView) -> Json:
    """Return a node for --json. The metrics are null if the node has never reported."""
    sample = node.sample
    heard = node.age_s is not None
    return {
        "name": node.name,
        "number": node.number,
        "state": node.state.value,
        "load": round(sample.load, 3) if heard else None,
        "cpu_percent": round(sample.cpu_percent, 1) if heard else None,
        "mem_used_bytes": sample.mem_used_bytes if heard else None,
        "mem_total_bytes": sample.mem_total_bytes if heard else None,
        "cores": round(sample.cores, 3) if heard else None,
        "age_s": round(node.age_s, 3) if node.age_s is not None else None,
        "speed": round(sample.speed, 3) if heard else None,
        "settings": settings_fields(node),
        **({"needs_update": True} if node.needs_update else {}),
        **({"gpus": msgspec.to_builtins(list(node.gauges.gpus))} if node.gauges and node.gauges.gpus else {}),
        **({"reserved": msgspec.to_builtins(node.gauges.reserved)} if node.gauges and node.gauges.reserved else {}),
    }


def settings_fields(node: NodeView) -> Json:
    """Return a node's settings for --json."""
    settings = node.info.settings
    return {
        "balance": bool(settings.balance),
        "stay": settings.stay,
        "lstay": settings.lstay,
        "block": settings.block,
        "quiet": settings.quiet,
        "drain": settings.drain,
        "isolated": settings.isolated,
        "speed": settings.speed or None,
        "max_guests": settings.guests_most if settings.guests_most >= 0 else None,
        **({"together": True} if settings.together else {}),  # programs compare the rest as a whole
        **({"lend": settings.lend, "reclaimed": settings.reclaimed} if settings.lend else {}),
    }


def job_fields(view: ClusterView, job: JobView) -> Json:
    """Return a job for --json, with `command` as a single shell-quoted string."""
    return {
        "id": job.id,
        "name": job.name,
        "command": shlex.join(job.command),
        "user": job.user,
        "home": node_name(view, job.home),
        "node": node_name(view, job.node),
        "pid": job.pid,
        "state": job.state_word,
        "locked": job.locked,
        "moves": job.moves,
        "note": job.note or None,
        "doubt": doubt_fields(view, job.doubt) if job.doubt else None,
        "wishes": {
            "only": job.wishes.only or None,
            "not": job.wishes.never or None,
            "priority": job.wishes.priority,
            "max_moves": job.wishes.moves_hour if job.wishes.moves_hour >= 0 else None,
            "hint": job.wishes.hint or None,
            **({"together": True} if job.wishes.together else {}),
        },
        "part_of": job.part_of or None,
        "net": job.net,
        "ports": [{"address": port.address, "home": port.home, "job": port.job} for port in job.ports],
        "home_ports": list(job.home_ports),
        "checkpoints": _checkpoint_fields(job.checkpoints) if job.checkpoints else None,
        "status": job.status,
        "end": job.end or None,
        "cancelled": job.cancelled,
        "timed_out": job.timed_out,
        "request": msgspec.to_builtins(job.request),
        "task_of": job.task_of or None,
        **batch_fields(job),
        "tasks": _list_fields(job.queue) if job.queue and job.queue.is_list else None,
        "directory": job.cwd or None,
        "started": round(started, 3) if (started := _started(job)) else None,
        "ended": round(job.ended_at, 3) if job.ended_at and not job.suspended else None,
        "cpu_s": None if job.cpu_s is None else round(job.cpu_s, 3),
        "peak_bytes": job.peak_bytes,
        "reason": job_reason(job) or None,
    }


def _started(job: JobView) -> float:
    return job.started_at or (job.ended_at and job.ended_at - job.age_s)


def _list_fields(queue: QueueView) -> Json:
    counts = {name: getattr(queue, name) for name in ("total", *get_args(TaskState))}
    return {**counts, "left_s": None if queue.left_s is None else round(queue.left_s, 1)}


def _checkpoint_fields(one: Protection) -> Json:
    policy, age_s = one.policy, None if one.age_s is None else round(one.age_s, 3)
    restart = "always" if one.always else policy.restart
    return {"every_s": policy.every_s, "restart": restart, "keep": policy.keep, "age_s": age_s}


def _checkpoint_cell(one: Protection | None) -> Cell:
    if one is None:
        return Cell("·")
    return Cell("none" if one.age_s is None else f"{age(one.age_s)} ago", "busy" if one.failed else "")


def proc_fields(view: ClusterView, row: ProcView) -> Json:
    """Return a process for --json."""
    return {
        "node": node_name(view, row.key.node),
        "pid": row.key.pid,
        "ppid": row.ppid,
        "user": row.user,
        "state": row.state,
        "cpu_percent": round(row.cpu_percent, 1),
        "rss_bytes": row.rss_bytes,
        "cpu_time_s": round(row.cpu_time_s, 2),
        "threads": row.threads,
        "nice": row.nice,
        "tty": row.tty,
        "name": row.name,
        "command": row.command,
        "job": row.job,
        **{name: value for name in WHERE_USED if (value := getattr(row, name))},
    }


def _print_nodes(nodes: Sequence[NodeView], warnings: Sequence[str]) -> None:
    columns = (
        Column("NODE"),
        Column("NR", "right", keep=3),
        Column("STATE"),
        Column("LOAD", "right"),
        Column("CPU%", "right"),
        Column("MEMORY", "right"),
        Column("CORES", "right", keep=4),
        Column("OWN", "right", keep=5),
        Column("GUESTS", "right", keep=5),
        Column("AWAY", "right", keep=5),
        Column("AGE", "right"),
        Column("", keep=9),
    )
    rows = [_node_row(node) for node in nodes]
    if any(node.gpu for node in nodes):
        more = (
            Column("GPU%", "right", keep=2),
            Column("GPU-MEMORY", "right", keep=6),
            Column("GPU-HEAT", "right", keep=8),
        )
        rows = [[*row[:-1], *_gpu_cells(node), row[-1]] for row, node in zip(rows, nodes, strict=True)]
        print_table((*columns[:-1], *more, columns[-1]), rows)
    else:
        print_table(columns, rows)
    for warning in warnings:
        click.echo(f"! {warning}", err=True)


def _gpu_cells(node: NodeView) -> tuple[str, ...]:
    if (gpu := node.gpu) is None:
        return ("?" if node.gauges is None else "-",) * 3
    size = f"{memory(gpu.mem_used_bytes)}/{memory(gpu.mem_total_bytes)}" if gpu.mem_total_bytes else "?"
    heat = "/".join(f"{value:.0f}{unit}" for value, unit in ((gpu.temperature_c, "C"), (gpu.power_w, "W")) if value)
    return percent(gpu.busy_percent), size, heat or "?"


def _node_row(node: NodeView) -> list[Cell | str]:
    state = {NodeState.UP: "", NodeState.STALE: "busy", NodeState.LOST: "bad"}[node.state]
    start: list[Cell | str] = [
        Cell(node.name, "bold"),
        str(node.number),
        Cell(node.state.value, state),
    ]
    able = node.can_guest or node.info.settings.guests_why_not
    notes = ["this node"] if node.me else [] if able else [node.why_not or "takes no guests"]
    notes = [*notes[: node.me], "runs no jobs: it forbids user namespaces"] if node.info.forbids_pods else notes
    notes = [*notes[: node.me], "needs an update"] if node.needs_update else notes
    note = ", ".join([*notes, *node.info.settings.words, *(f"also {name}" for name in node.info.settings.aliases)])
    if node.age_s is None:
        return [*start, "?", "?", "?", "?", "?", "?", "?", "?", note]
    sample = node.sample
    level = "bad" if sample.load > 2 else "busy" if sample.load > 1 else ""
    return [
        *start,
        Cell(f"{sample.load:.2f}", level),
        percent(sample.cpu_percent),
        f"{memory(sample.mem_used_bytes)}/{memory(sample.mem_total_bytes)}",
        f"{sample.cores:.3g}",
        str(sample.jobs_here),
        str(sample.jobs_guest),
        str(sample.jobs_away),
        age(node.age_s),
        Cell(note, "faint"),
    ]


def _print_jobs(view: ClusterView, families: Families, chosen: Sequence[JobView], with_record: bool) -> None:
    with_ports = any(job.ports for job in chosen)
    saved = any(job.checkpoints for job in chosen)
    members = {key: [job.id for job in one.members] for key, one in workflows(view.jobs).items()}
    columns = (
        Column("ID", keep=2),
        Column("NAME", cut=True),
        Column("USER", keep=5),
        Column("HOME"),
        Column("ON"),
        Column("STATE"),
        Column("CPU%", "right", keep=6),
        Column("MEM", "right", keep=6),
        Column("MOVES", "right", keep=7),
        Column("MOVABLE", keep=4),
        *([Column("CHECKPOINT")] if saved else []),
        *([Column("PORTS", cut=True)] if with_ports else []),
        Column("COMMAND", cut=True, least=max(len(job.queue.words) if job.queue else 0 for job in chosen)),
    )
    of_steps = titles(view.jobs)
    titled = [replace(job, name=of_steps.get(job.name, job.name)) if job.task_of else job for job in chosen]
    rows = [_job_row(view, families, job, members, with_ports, saved) for job in titled]
    if not with_record:
        print_table(columns, rows)
        return
    record = (
        Column("STARTED", keep=8),
        Column("ENDED", keep=1),
        Column("CPU-TIME", "right", 1),
        Column("PEAK", "right", 1),
    )
    reasons = ["" if job.status == 0 or job.queue else job_reason(job) for job in chosen]
    why = [Column("REASON", keep=9, cut=True)] * any(reasons)
    rows = [
        [*row[:-1], *_record(job), row[-1], *[reason] * len(why)]
        for row, job, reason in zip(rows, chosen, reasons, strict=True)
    ]
    print_table((*columns[:-1], *record, columns[-1], *why), rows)


def _record(job: JobView) -> list[str]:
    moments = _started(job), job.ended_at * (not job.suspended)
    when = (stamp(moment, time.time()).strip().replace(" ", "-") if moment else "·" for moment in moments)
    return [*when, "·" if job.cpu_s is None else cpu_time(job.cpu_s), memory(job.peak_bytes) if job.peak_bytes else "·"]


def _job_row(
    view: ClusterView,
    families: Families,
    job: JobView,
    members: Mapping[JobId, Sequence[JobId]],
    with_ports: bool,
    saved: bool,
) -> list[Cell | str]:
    if job.queue is not None:
        return _queued_row(view, job, job.queue, with_ports + saved, {job.id, *members.get(job.id, ())})
    bad = job.state in (JobState.LOST, JobState.DOUBT)
    busy = job.stalled or job.state in (JobState.MOVING, JobState.STOPPED)
    state = job.state_word if job.status is None else f"{job.state.value} {ending(job.status)}"
    if job.doubt is not None and job.doubt.unheard_s is not None:
        state = "may be lost"
    movable = "locked" if job.locked else job.movable.value
    places = {part.node for part in families.parts_of(job)} - {job.node}
    whole = families.summed(job)
    return [
        job.id[:SHORT_ID],
        Cell(job.name, "bold"),
        job.user,
        node_name(view, job.home),
        Cell(
            node_name(view, job.node) + (f" +{len(places)}" if places else ""), "bold" if job.node != job.home else ""
        ),
        Cell(state, "bad" if bad else "busy" if busy else ""),
        *(("·", "·") if job.state is JobState.ENDED else (percent(whole.cpu_percent), memory(whole.rss_bytes))),
        str(job.moves) if job.moves else "·",
        Cell(movable, "" if movable == Movable.YES.value else "busy"),
        *([_checkpoint_cell(job.checkpoints)] if saved else []),
        *([",".join(port.word for port in job.ports) or "·"] if with_ports else []),
        shlex.join(job.command),
    ]


def _queued_row(
    view: ClusterView, job: JobView, queue: QueueView, blanks: int, lists: Container[JobId]
) -> list[Cell | str]:
    """Return the table row of a queued job or list. A list shows its task counts instead of a command."""
    tasks = [one for one in view.jobs if one.task_of in lists and not one.suspended] if queue.running else []
    nodes = sorted({node_name(view, one.node) for one in tasks})
    state = job.state_word if job.status is None else f"ended {ending(job.status)}"
    return [
        job.id[:SHORT_ID],
        Cell(row_label(job), "bold"),
        job.user,
        node_name(view, job.home),
        f"{nodes[0]} +{len(nodes) - 1}" if nodes[1:] else "".join(nodes) or "·",
        Cell(state, "busy" if state in ("waiting", STALLED) else ""),
        percent(sum(one.cpu_percent or 0.0 for one in tasks)) if tasks else "·",
        memory(sum(one.rss_bytes or 0 for one in tasks)) if tasks else "·",
        *"·" * (2 + blanks),
        _queued_command(job, queue),
    ]


def _queued_command(job: JobView, queue: QueueView) -> Cell | str:
    if job.batch and queue.total == 1:
        return Cell(error_of(job), "bad") if error_of(job) else command_line(job)
    return Cell(queue.words, "bad" if queue.failed else "") if queue.is_list else shlex.join(job.command)


def _print_processes(view: ClusterView, chosen: Sequence[ProcView]) -> None:
    columns = (
        Column("NODE"),
        Column("PID", "right"),
        Column("USER", keep=3),
        Column("S", keep=5),
        Column("CPU%", "right"),
        Column("MEM", "right"),
        Column("TIME", "right", keep=4),
        Column("JOB", keep=2),
        Column("COMMAND", cut=True),
    )
    names = {job.id: job.name or job.id[:SHORT_ID] for job in view.jobs}
    rows: list[list[Cell | str]] = [
        [
            node_name(view, row.key.node),
            str(row.key.pid),
            row.user,
            row.state,
            percent(row.cpu_percent),
            memory(row.rss_bytes),
            cpu_time(row.cpu_time_s),
            names.get(row.job, row.job[:SHORT_ID]) if row.job else "",
            row.command or row.name,
        ]
        for row in chosen
    ]
    print_table(columns, rows)
