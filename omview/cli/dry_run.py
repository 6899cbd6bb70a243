"""`omview migrate --dry-run`: prints the steps of a move and any obstacles, without changing anything."""

from __future__ import annotations

import click

from omcore.client import Client
from omcore.types import ClusterView, MoveChoice, MovePlan, Verdict, replace
from omview import format as fmt
from omview.cli.can_move import check_line, plan_fields, whole_verdict
from omview.cli.connect import view_with, with_client
from omview.cli.find import find_node, node_name
from omview.cli.move_arguments import best_for, check_order, means_best, plan_for
from omview.cli.output import print_json


def print_dry_run(
    what: str, node: str, choice: MoveChoice, container: bool, as_json: bool, allow_unknown: bool = False
) -> int:
    """Print what `omview migrate` would do. Return 1 if it would refuse the move."""

    async def ask(client: Client) -> tuple[ClusterView, MovePlan, int]:
        view = await view_with(client, what)
        check_order(view, what, node)
        plan = await plan_for(client, view, what, choice, container)
        if node == "home":
            return view, plan, _home(view, plan)
        word = await best_for(client, view, plan) if means_best(view, node) else node
        return view, plan, find_node(view, word).number

    view, plan, dest = with_client(ask)
    if allow_unknown:
        checks = tuple(replace(one, fatal=False, hint="") if one.code == "unknown" else one for one in plan.checks)
        plan = replace(plan, checks=checks)
    targets = [target for target in plan.targets if target.node == dest]
    stays = dest == plan.source
    answer = whole_verdict(plan, [] if stays else targets)
    if as_json:
        print_json(plan_fields(view, plan, targets, answer))
        return 1 if answer is Verdict.NO else 0
    name = f"{plan.name} {plan.pid}" if plan.pid else plan.name
    checks = plan.checks if stays else (*plan.checks, *(check for target in targets for check in target.checks))
    if answer is Verdict.NO:
        click.echo(f"{name} would stay as it is on {node_name(view, plan.source)}:")
    else:
        click.echo(f"What would happen to {name}:")
        for number, step in enumerate(_steps(view, plan, dest), 1):
            click.echo(f"  {number}. {step}")
    for check in checks:
        click.echo(check_line(check))
    return 1 if answer is Verdict.NO else 0


def _home(view: ClusterView, plan: MovePlan) -> int:
    whole = plan.job or plan.part_of
    return next((job.home for job in view.jobs if job.id == whole), view.number if whole else plan.source)


def _steps(view: ClusterView, plan: MovePlan, dest: int) -> list[str]:
    """Describe the steps of a planned move, in order."""
    here, there = node_name(view, plan.source), node_name(view, dest)
    target = next((one for one in plan.targets if one.node == dest), None)
    frozen = f", frozen for about {target.freeze_s:.2f} s" if target is not None and target.ok else ""
    steps = []
    if plan.part_of:
        whole = next((job.name for job in view.jobs if job.id == plan.part_of), "its job")
        return [
            f"process {plan.pid} of {whole} is saved by CRIU, with its descendants{frozen}",
            f"a deputy takes its place on {here}: same PID, parent and streams",
            f"it resumes on {there}; after a failure before the previous step, it continues where it was",
        ]
    if not plan.job:
        steps = [
            "it is frozen with its descendants, and saved by CRIU",
            f"a stopped copy is restored in a pod (its own namespaces) on {here}",
            f"the program of process {plan.pid} becomes a deputy, in place: same PID, parent and terminal",
            f"it resumes in the pod, as a job of {here}; after a failure before the previous step, it continues "
            "where it was",
        ]
    if dest != plan.source:
        if target is not None and target.ahead_bytes:
            steps.append(f"{fmt.size(target.ahead_bytes)} of its memory are copied ahead while it runs")
        elif target is not None and target.ahead_why_not:
            steps.append(f"copy ahead is not expected to help: {target.ahead_why_not}")
        steps.append(f"it moves to {there}{frozen}")
        steps.append(f"its terminal, pipes, signals and exit status stay on {node_name(view, _home(view, plan))}")
    return steps
