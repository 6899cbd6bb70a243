"""`omview node`: shows and changes a node's settings at run time. docs/reference/json.md describes --json."""

from __future__ import annotations

from functools import partial

import click

from omcore.client import Client
from omcore.errors import OmError, UsageError
from omcore.types import NodeView
from omview.cli.connect import first_view, with_client
from omview.cli.drain import carry_out
from omview.cli.find import find_nodes, is_node_list
from omview.cli.listing import settings_fields
from omview.cli.output import as_json, print_json
from omview.json_text import Json

SWITCHES = {
    "balance": ("jobs are moved away only manually", "jobs move away automatically when the node is busy"),
    "stay": ("balancing may move jobs away", "no job moves away automatically"),
    "lstay": ("balancing treats its own jobs like guests", "its own jobs do not move away automatically"),
    "block": ("guests are allowed", "guests are refused, even in a manual move"),
    "quiet": ("it takes part in balancing", "no automatic moves to or from it"),
    "together": ("balancing may move single processes of a job", "balancing moves only whole jobs"),
}
"""What each switch means while it is off, and while it is on."""
VALUES = ("speed", "max-guests", "price", "lend")
ALONE = ("expel", "bring", "isolate", "rejoin")


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("node")
@click.argument("words", nargs=-1, metavar="[SETTING VALUE]...")
@click.option("--yes", is_flag=True, help="For expel, bring and isolate: accept any loss without a question.")
@as_json
def node(node: str, words: tuple[str, ...], yes: bool, as_json: bool) -> int:
    """Show or change the settings of NODE. Changes apply at once and survive restarts.

    For several nodes, give a list such as gpu[1-4],birch, or `all`.

    \b
    balance on|off     move jobs away automatically when the node is busy
    together on|off    balance whole jobs, not single processes
    stay on|off        move no job away automatically
    lstay on|off       move only guests away automatically
    block on|off       accept no guests, not even by a manual move
    quiet on|off       no automatic moves to or from the node
    speed N|auto       relative speed of a core; 1 is the standard
    max-guests N|auto  accept at most N guests at a time
    price N:S:MB|auto  a move to node number N takes S seconds, at MB per second
    lend WHEN          accept guests when: idle, 19:00-07:00, or always
    expel              set block, and move all guests away now
    bring              set lstay, and bring the node's own jobs home now
    isolate            expel guests, bring jobs home, allow no further moves
    rejoin             undo isolate

    A guest is a job whose home is another node. `nostay`, `nolstay`, `noblock` and `noquiet` also work.
    """
    if node in (*SWITCHES, *VALUES, *ALONE) and all(one.name != node for one in with_client(first_view).nodes):
        where = "NODE" if node in ALONE else "all"
        raise UsageError(f"Name a node before {node}.", " ".join(("omview node", where, node, *words)))
    if any(word in ALONE for word in words):
        if len(words) > 1:
            raise UsageError(
                f"{' and '.join(words)[:80]} cannot be used together.",
                f"Use each of {', '.join(ALONE)} in a command of its own.",
            )
        return carry_out(node, words[0], as_json, yes)

    if words:
        return with_client(partial(_change, node, words, as_json))
    view = with_client(first_view)
    several = is_node_list(view, node)
    nodes = find_nodes(view, node)
    if as_json:
        print_json([_fields(found) for found in nodes] if several else _fields(nodes[0]))
    else:
        click.echo("\n\n".join("\n".join([f"{found.name}:"] * several + lines(found)) for found in nodes))
    return 0


async def _change(where: str, words: tuple[str, ...], as_json: bool, client: Client) -> int:
    """Apply settings to each node in the list `where`. Return 1 if any node failed."""
    view, failed = await first_view(client), 0
    reports: list[Json] = []
    for found in find_nodes(view, where):
        try:
            result = await client.set_node(str(found.number), words)
        except UsageError:  # a setting that is invalid for one node is invalid for all
            raise
        except OmError as error:
            failed += 1
            click.echo(f"omview: {found.name}: {error.text}", err=True)
        else:
            reports.append({"name": found.name, "number": found.number, "result": result})
            if not as_json:
                click.echo(result)
    if as_json and is_node_list(view, where):
        print_json(reports)
    elif as_json and reports:
        print_json(reports[0])
    return min(failed, 1)


def _fields(found: NodeView) -> Json:
    return {"name": found.name, "number": found.number, "settings": settings_fields(found)}


def lines(found: NodeView) -> list[str]:
    """Return one line for each setting of a node, with its value and effect."""
    settings = found.info.settings
    *said, together = (_switch(name, bool(getattr(settings, name))) for name in SWITCHES)
    if settings.drain or settings.isolated:
        said.insert(0, "drained: no jobs arrive or start" if settings.drain else "isolated: no jobs arrive or leave")
    speed = f"{found.sample.speed:.3g}"
    said.append(f"{'speed':<11} {speed:<6} of a core, {'set manually' if settings.speed else 'as measured'}")
    most = str(settings.guests_most) if settings.guests_most >= 0 else "auto"
    said.append(
        f"{'max-guests':<11} {most:<6} {'set manually' if settings.guests_most >= 0 else 'from its config.toml'}"
    )
    if settings.lend:
        said.append(f"{'lend':<11} {settings.lend:<6} {settings.guests_why_not or 'it takes guests now'}")
    return [*said, together]


def _switch(name: str, on: bool) -> str:
    return f"{name:<11} {'on' if on else 'off':<6} {SWITCHES[name][on]}"
