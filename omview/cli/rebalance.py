"""`omview rebalance`: makes all moves that would help the cluster now.  docs/reference/json.md describes --json."""

from __future__ import annotations

import asyncio

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.types import ClusterView, ProposedMove, RebalanceView, Rule
from omview.cli.connect import first_view, with_client
from omview.cli.find import node_name
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.format import gain
from omview.json_text import Json
from omview.model.cluster import per_core

AT_ONCE = 4


@click.command()
@click.option("--dry-run", is_flag=True, help="Only show the moves, and the loads before and after.")
@as_json
def rebalance(dry_run: bool, as_json: bool) -> int:
    """Balance the cluster once, by the same rules as automatic balancing.

    The moves are printed first, with the loads before and after. A job moves only if it gains more time than the move
    costs. Locks and the settings of nodes and jobs are respected. If a move fails, its job stays, and the exit status
    is 1.
    """

    async def session(client: Client) -> int:
        view, plan = await first_view(client), await client.rebalance()
        if as_json:
            print_json(_fields(view, plan))
        else:
            _say(view, plan)
        return 0 if dry_run else await _carry_out(client, view, plan)

    return 1 if with_client(session) else 0


async def _carry_out(client: Client, view: ClusterView, plan: RebalanceView) -> int:
    """Make all moves in order, a few at a time; return how many failed."""
    gate, failed = asyncio.Semaphore(AT_ONCE), 0

    async def one(move: ProposedMove) -> None:
        nonlocal failed
        name, source, dest = clean(move.name, 64), node_name(view, move.source), node_name(view, move.dest)
        async with gate:
            try:
                result = await client.migrate(move.job, str(move.dest))
                text = "" if result.ok else result.error
            except OmError as error:
                text = error.text
        failed += bool(text)
        said = f"omview: {name} stays on {source}: {clean(text, 400)}" if text else f"moved  {name}  {source} -> {dest}"
        click.echo(said, err=True)

    await asyncio.gather(*(one(move) for move in plan.moves))
    return failed


def _say(view: ClusterView, plan: RebalanceView) -> None:
    if not plan.moves:
        click.echo("No move would help: " + _balance(plan))
        for node in view.nodes:
            if plan.balance is not None and not node.can_guest:
                click.echo(f"{node_name(view, node.number)}: {node.why_not or 'it takes no guests'}")
        return
    columns = (Column("JOB"), Column("FROM"), Column("TO"), Column("GAINS", "right"), Column("WHY"))
    print_table(columns, [_row(view, move) for move in plan.moves])
    click.echo()
    heads = (Column("NODE"), Column("LOAD", "right"), Column("AFTER", "right"))
    print_table(heads, [_loads(view, *node) for node in plan.loads])
    click.echo(_balance(plan))


def _row(view: ClusterView, move: ProposedMove) -> list[Cell | str]:
    gains = "" if move.gain_s is None else gain(move.gain_s)
    why = "short of memory" if move.rule is Rule.USHER else "less loaded there"
    return [Cell(move.name, "bold"), node_name(view, move.source), node_name(view, move.dest), gains, why]


def _loads(view: ClusterView, number: int, old: float, new: float) -> list[Cell | str]:
    before, after = (per_core(view, number, load) for load in (old, new))
    return [
        node_name(view, number),
        f"{before:.2f}",
        Cell(f"{after:.2f}", "bold" if abs(new - old) > 0.005 else "faint"),
    ]


def _balance(plan: RebalanceView) -> str:
    if plan.balance is None:
        return "there is no load, or no other node"
    now = f"balance {plan.balance:.0%}"
    return now if not plan.moves or plan.balance_after is None else f"{now} -> {plan.balance_after:.0%}"


def _fields(view: ClusterView, plan: RebalanceView) -> Json:
    return {
        "balance": None if plan.balance is None else round(plan.balance, 3),
        "balance_after": None if plan.balance_after is None else round(plan.balance_after, 3),
        "nodes": [
            {"name": node_name(view, number), "load": round(old, 3), "load_after": round(new, 3)}
            for number, old, new in plan.loads
        ],
        "moves": [
            {
                "job": move.job,
                "name": move.name,
                "from": node_name(view, move.source),
                "to": node_name(view, move.dest),
                "rule": move.rule.value,
                "gain_s": None if move.gain_s is None else round(move.gain_s, 3),
            }
            for move in plan.moves
        ],
    }
