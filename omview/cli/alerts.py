"""`omview alerts`: lists this engine's alert rules, or tests a new one.  docs/reference/json.md describes --json."""

from __future__ import annotations

import time

import click

from omcore.client import Client
from omcore.types import AlertView, ClusterView, RuleView
from omview import format as fmt
from omview.cli.connect import first_view, with_client
from omview.cli.find import node_name
from omview.cli.output import as_json, print_json
from omview.json_text import Json


@click.command()
@click.argument("rule", nargs=-1, metavar="[RULE]")
@as_json
def alerts(rule: tuple[str, ...], as_json: bool) -> None:
    """List this engine's alert rules and what they match now, or test RULE without running its actions.

    For a rule about nodes, also show when it would have fired in the last 24 hours. Rules are set in config.toml:
    alerts = ["..."].
    """

    async def look(client: Client) -> tuple[ClusterView, tuple[RuleView, ...]]:
        return await first_view(client), await client.alerts(" ".join(rule))

    view, rules = with_client(look)
    if as_json:
        print_json([_fields(view, one) for one in rules])
        return
    if not rules:
        click.echo('No alert rules. In config.toml: alerts = ["load>4 for 60s -> notify"]')
    for one in rules:
        _say(view, one, tried=bool(rule))


def _say(view: ClusterView, one: RuleView, *, tried: bool) -> None:
    click.echo(one.rule)
    for alert in one.holds:
        where = "" if one.about == "nodes" else f" on {node_name(view, alert.node)}"
        since = "now" if tried else f"for {fmt.age(alert.age_s)}"
        said = "" if tried else f": {alert.said}" if alert.said else "" if alert.told else ", not long enough yet"
        click.echo(f"  holds {since}: {alert.name} {alert.pid or ''}".rstrip() + where + said)
    if not one.holds:
        click.echo("  matches nothing now")
    for past in one.past:
        then = time.strftime("%a %H:%M", time.localtime(past.at))
        click.echo(f"  would have fired {then}: {node_name(view, past.node)}, true for {fmt.age(past.for_s)} more")
    if one.past_s and not one.past:
        click.echo(f"  would not have fired in the last {fmt.age(one.past_s)}")


def _fields(view: ClusterView, one: RuleView) -> Json:
    return {
        "rule": one.rule,
        "about": one.about,
        "acts": one.acts,
        "holds": [_alert_fields(view, alert) for alert in one.holds],
        "past": [
            {"node": node_name(view, past.node), "time": round(past.at), "for_s": round(past.for_s)}
            for past in one.past
        ],
    }


def _alert_fields(view: ClusterView, alert: AlertView) -> Json:
    return {
        "name": alert.name,
        "node": node_name(view, alert.node),
        "job": alert.job,
        "pid": alert.pid or None,
        "age_s": round(alert.age_s, 3),
        "told": alert.told,
        "said": alert.said,
    }
