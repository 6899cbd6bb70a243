"""`omview node`: what a node does, set while it runs. Fields of its --json: docs/json.md."""

from __future__ import annotations

from functools import partial

import click

from omcore.client import Client
from omcore.errors import OmError, UsageError
from omcore.types import NodeView
from omview.cli.connect import first_view, with_client
from omview.cli.drain import carry_out
from omview.cli.find import find_node, find_nodes
from omview.cli.listing import as_json, settings_fields
from omview.cli.output import print_json
from omview.json_text import Json

ABOUT = (
    ("balance", "jobs leave it by themselves when it is loaded"),
    ("stay", "nothing leaves it by itself"),
    ("lstay", "its own jobs do not leave by themselves, guests may"),
    ("block", "no guests come, neither by themselves nor by hand"),
    ("quiet", "no part in balancing: nothing comes or leaves by itself"),
)

ALONE = ("expel", "bring", "isolate", "rejoin")


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("node")
@click.argument("words", nargs=-1, metavar="[SETTING VALUE]...")
@as_json
def node(node: str, words: tuple[str, ...], as_json: bool) -> int:
    """Show what NODE does, or change it while it runs; kept over restarts, and known to all nodes.

    To change several at once, NODE is a list such as gpu[1-4],birch, or: all

    \b
    balance on|off     jobs leave it by themselves when it is loaded
    together on|off    balancing sends its jobs away whole, not process by process
    stay on|off        nothing leaves it by itself; by hand it may
    lstay on|off       its own jobs do not leave by themselves, guests may
    block on|off       no guests come, neither by themselves nor by hand
    quiet on|off       no part in balancing: nothing comes or leaves by itself
    speed N|auto       of a core; 1 is the standard one
    max-guests N|auto  guests at the same time
    price N:S:MB|auto  a move to node number N takes S seconds, and MB go a second
    lend WHEN          takes guests only while idle, at hours (19:00-07:00), or always
    expel              block on, and all guests leave now
    bring              lstay on, and its own jobs come home now
    isolate            on its own: guests leave, its jobs come home, none go or come
    rejoin             the end of isolate

    `nostay`, `nolstay`, `noblock`, `noquiet` are understood, too. Jobs that come home are no guests.
    """

    if any(word in ALONE for word in words):
        if len(words) > 1:
            raise UsageError(f"{' and '.join(words)[:80]} do not go together.", f"{', '.join(ALONE)} stand alone.")
        return carry_out(node, words[0])

    if words:
        return with_client(partial(_change, node, words))
    found = find_node(with_client(first_view), node)
    if as_json:
        print_json(_fields(found))
    else:
        for line in lines(found):
            click.echo(line)
    return 0


async def _change(where: str, words: tuple[str, ...], client: Client) -> int:
    """Tell each of the nodes; 1 if one did not do it."""
    view, failed = await first_view(client), 0
    for found in find_nodes(view, where):
        try:
            click.echo(await client.set_node(str(found.number), words))
        except UsageError:  # what makes no sense for one makes none for all
            raise
        except OmError as error:
            failed += 1
            click.echo(f"omview: {found.name}: {error.text}", err=True)
    return min(failed, 1)


def _fields(found: NodeView) -> Json:
    return {"name": found.name, "number": found.number, "settings": settings_fields(found)}


def lines(found: NodeView) -> list[str]:
    """The settings of a node for people, each with what it does."""
    settings = found.info.settings
    said = [f"{name:<11} {'on' if getattr(settings, name) else 'off':<6} {about}" for name, about in ABOUT]
    if settings.drain or settings.isolated:
        said.insert(0, "drained: nothing comes or starts" if settings.drain else "isolated: it is on its own")
    speed = f"{found.sample.speed:.3g}"
    said.append(f"{'speed':<11} {speed:<6} of a core, {'set by hand' if settings.speed else 'as measured'}")
    most = str(settings.guests_most) if settings.guests_most >= 0 else "auto"
    said.append(
        f"{'max-guests':<11} {most:<6} {'set by hand' if settings.guests_most >= 0 else 'as its config.toml says'}"
    )
    if settings.lend:
        said.append(f"{'lend':<11} {settings.lend:<6} {settings.guests_why_not or 'it takes guests now'}")
    together = "on" if settings.together else "off"
    return [*said, f"{'together':<11} {together:<6} balancing sends its jobs away whole, not process by process"]
