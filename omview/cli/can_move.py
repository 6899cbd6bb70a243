"""`omview can-move`: whether a move would work, what would be lost, and what prevents it.  Changes nothing."""

from __future__ import annotations

import click

from omcore.client import Client
from omcore.types import FILES, Check, ClusterView, Files, Forecast, MoveChoice, MovePlan, Verdict, replace, verdict
from omview import format as fmt
from omview.cli.can_move_name import by_name
from omview.cli.connect import view_with, with_client
from omview.cli.find import SHORT_ID, find_node, find_part, node_name
from omview.cli.help_links import point_to_manual
from omview.cli.move_arguments import plan_for
from omview.cli.output import Cell, Column, as_json, paint, print_json, print_table, wants_colour
from omview.cli.staying import reason_for, sentence
from omview.json_text import Json

STYLES = {Verdict.YES: "good", Verdict.LOSS: "busy", Verdict.NO: "bad"}


@click.command("can-move")
@click.argument("what", metavar="JOB|PID", default="")
@click.option("--name", metavar="PROGRAM", help="Look up a program by name; it need not be running.")
@click.option("--to", metavar="NODE", help="Only this node (a name, a number, or `home`).")
@click.option("--files", type=click.Choice(FILES), help="As for omview migrate (default: the job's setting).")
@click.option("--tcp", type=click.Choice(["refuse", "close"]), help="As for omview migrate.")
@click.option("--lazy/--plain", default=None, help="Accepted as by omview migrate; the answer is the same.")
@as_json
def can_move(
    what: str, name: str | None, to: str | None, files: Files | None, tcp: str | None, lazy: bool | None, as_json: bool
) -> int:
    """Check whether JOB can move, and to which nodes: yes, yes with loss, or no, with reasons and fixes.

    JOB is a name, an id, or a prefix of an id. A number is the PID of any process on this machine. The job is not
    disturbed. The exit status is 1 for no.

    --name looks a program up among those that omview was tested with and those that this cluster has moved. The exit
    status is 1 unless the program is known to have moved.
    """
    if name:
        if what or to or files or tcp or lazy is not None:
            raise click.UsageError("--name cannot be used with a job, or with any option but --json.")
        return by_name(name, as_json)
    if not what:
        raise click.UsageError("Missing argument 'JOB|PID'.")

    async def ask(client: Client) -> tuple[ClusterView, MovePlan, int | None]:
        view = await view_with(client, what)
        plan = await plan_for(client, view, what, MoveChoice(files, tcp or "", lazy), container=False)
        if (part := find_part(view, what)) is not None and (reason := reason_for(*part)):
            note = Check.warning("balancing", f"Balancing leaves it with its job: {sentence(reason)}")
            plan = replace(plan, checks=(*plan.checks, note))
        if to is None:
            return view, plan, None
        home = next((job.home for job in view.jobs if job.id == (plan.job or plan.part_of)), view.number)
        return view, plan, home if to == "home" else find_node(view, to).number

    view, plan, wanted = with_client(ask)
    targets = [target for target in plan.targets if target.node != plan.source and wanted in (None, target.node)]
    answer = whole_verdict(plan, targets)
    if as_json:
        print_json(plan_fields(view, plan, targets, answer))
    else:
        _print(view, plan, targets, answer, wanted)
        checks = (*plan.checks, *(check for target in targets for check in target.checks))
        point_to_manual(check.code for check in checks if check.fatal)
    return 1 if answer is Verdict.NO else 0


def whole_verdict(plan: MovePlan, targets: list[Forecast]) -> Verdict:
    """Return whether a job can move (yes, with loss, no) to the best of `targets`; without any, judge the job alone."""
    verdicts = [verdict((*plan.checks, *target.checks)) for target in targets]
    return next((one for one in Verdict if one in verdicts), verdict(plan.checks))


def plan_fields(view: ClusterView, plan: MovePlan, targets: list[Forecast], answer: Verdict) -> Json:
    """Return a move plan, which says where a job can move, as the object that --json prints."""
    return {
        "job": plan.job or None,
        "pid": plan.pid or next((job.pid for job in view.jobs if job.id == plan.job), 0),
        "name": plan.name,
        "node": node_name(view, plan.source),
        "rss_bytes": plan.rss_bytes,
        "verdict": answer.value,
        "checks": [check_fields(check) for check in plan.checks],
        "targets": [
            {
                "node": node_name(view, target.node),
                "verdict": verdict((*plan.checks, *target.checks)).value,
                "freeze_s": round(target.freeze_s, 3),
                "total_s": round(target.total_s, 3),
                "checks": [check_fields(check) for check in target.checks],
            }
            for target in targets
        ],
    }


def result(check: Check) -> str:
    """Return the outcome of one preflight check as a single word."""
    return "no" if check.fatal else "loss" if check.loss else "ok" if check.ok else "note"


def check_fields(check: Check) -> Json:
    """Return one preflight check of a move as an object for --json."""
    return {
        "code": check.code,
        "result": result(check),
        "text": check.text,
        "fix": check.hint,
    }


def _print(view: ClusterView, plan: MovePlan, targets: list[Forecast], answer: Verdict, wanted: int | None) -> None:
    name = plan.name or plan.job[:SHORT_ID]
    if plan.pid:
        name = f"{name} {plan.pid}"
    here = node_name(view, plan.source)
    size = f", {fmt.size(plan.rss_bytes)}" if plan.rss_bytes else ""
    click.echo(f"{paint(answer.value, STYLES[answer], wants_colour())}: {name} on {here}{size}")
    for check in plan.checks:
        click.echo(check_line(check))
    if not plan.targets and answer is Verdict.NO:
        return
    if not targets:
        click.echo(f"It is on {here} already." if wanted == plan.source else "There is no other node.")
        return
    click.echo()
    columns = (
        Column("TO"),
        Column("VERDICT"),
        Column("FREEZE", "right"),
        Column("TOTAL", "right"),
        Column("", cut=True),
    )
    rows: list[list[Cell | str]] = []
    for target in targets:
        own = verdict((*plan.checks, *target.checks))
        able = own is not Verdict.NO
        rows.append(
            [
                Cell(node_name(view, target.node), "bold"),
                Cell(own.value, STYLES[own]),
                f"{target.freeze_s:.2f} s" if able else "",
                f"{target.total_s:.2f} s" if able else "",
                target.verdict if able else "",
            ]
        )
    print_table(columns, rows)
    for target in targets:
        if target.checks:
            click.echo(f"\n{node_name(view, target.node)}:")
            for check in target.checks:
                click.echo(check_line(check))


def check_line(check: Check) -> str:
    """Format one preflight check of a move as an indented line, with the fix below it if the check failed."""
    word = result(check)
    style = {"no": "bad", "loss": "busy", "ok": "good", "note": ""}[word]
    line = f"  {paint(f'{word:4}', style, wants_colour())}  {check.code:15} {check.text}"
    return f"{line}\n        fix: {check.hint}" if check.hint and not check.ok else line
