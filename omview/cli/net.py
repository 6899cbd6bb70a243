"""`omview net`: shows the traffic with each node. docs/reference/json.md describes --json."""

from __future__ import annotations

from collections.abc import Iterable

import click

from omcore.types import Drop, LinkState, NetView, PeerNet
from omview import format as fmt
from omview.cli.connect import with_client
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.json_text import Json

STYLES = {
    LinkState.UP: "",
    LinkState.DIALLING: "busy",
    LinkState.WAITING: "bad",
    LinkState.IDLE: "faint",
    LinkState.NOWHERE: "bad",
}
WORDS = {
    Drop.STRANGER: "from strangers",
    Drop.MALFORMED: "malformed",
    Drop.NOT_ALLOWED: "not allowed",
    Drop.TOO_MANY: "too many",
    Drop.VERSION: "other version",
    Drop.NO_ADDRESS: "no address",
    Drop.WAITING: "waiting to redial",
    Drop.QUEUE_FULL: "queue full",
    Drop.CUT: "never connected",
}


@click.command()
@as_json
def net(as_json: bool) -> None:
    """Show this node's traffic with each other node, and what was dropped and why.

    LINK is the state of the outgoing connection: up, dialling, waiting (to retry), idle (not needed) or nowhere (no
    known address). SENT and CAME are bytes sent and received, and MESSAGES counts both directions. HEARD is the time
    since the last message. FAILED counts failed attempts and closed connections.
    """
    view = with_client(lambda client: client.net())
    if as_json:
        print_json(net_fields(view))
    else:
        _print(view)


def net_fields(view: NetView) -> Json:
    """Return the network statistics for --json."""
    return {
        "node": view.name,
        "number": view.node,
        "listening": list(view.listening),
        "discovery": view.discovery,
        "up_s": round(view.up_s, 1),
        "dials": view.dials,
        "dials_most": view.dials_most,
        "inbound": view.inbound,
        "inbound_most": view.inbound_most,
        "refused": view.refused,
        "dropped": _counts(view.dropped),
        "peers": [_peer_fields(peer) for peer in view.peers],
    }


def _peer_fields(peer: PeerNet) -> Json:
    link = peer.link
    return {
        "name": peer.name,
        "number": peer.node,
        "link": link.state.value,
        "one_way": link.one_way,
        "address": link.address or None,
        "retry_s": None if link.retry_s is None else round(link.retry_s, 3),
        "heard_s": None if link.heard_s is None else round(link.heard_s, 3),
        "sent": link.sent,
        "sent_bytes": link.sent_bytes,
        "received": link.received,
        "received_bytes": link.received_bytes,
        "dials": link.dials,
        "failures": link.failures,
        "error": link.error or None,
        "dropped": _counts(link.dropped),
    }


def _counts(dropped: Iterable[tuple[Drop, int]]) -> Json:
    return {reason.value: count for reason, count in dropped}


def _words(dropped: Iterable[tuple[Drop, int]]) -> str:
    return ", ".join(f"{count} {WORDS[reason]}" for reason, count in dropped)


def _print(view: NetView) -> None:
    columns = (
        Column("NODE"),
        Column("NR", "right", keep=2),
        Column("LINK"),
        Column("SENT", "right"),
        Column("CAME", "right"),
        Column("MESSAGES", "right", keep=3),
        Column("HEARD", "right"),
        Column("DIALS", "right", keep=5),
        Column("FAILED", "right", keep=6),
        Column("DROPPED", cut=True),
        Column("ADDRESS", keep=7),
        Column("LAST ERROR", keep=8, cut=True),
    )
    if view.peers:
        print_table(columns, [_row(peer) for peer in view.peers])
    else:
        click.echo("There is no other node.")
    at = ", ".join(view.listening) or "nowhere"
    click.echo(f"\nListens at {at}; discovery {view.discovery}. Counted for {fmt.age(view.up_s)}.")
    click.echo(
        f"Connections: {view.dials} made (at most {view.dials_most}), {view.inbound} taken (at most "
        f"{view.inbound_most}); {view.refused} refused."
    )
    if view.dropped:
        click.echo(f"Dropped from non-members: {_words(view.dropped)}.")


def _row(peer: PeerNet) -> list[Cell | str]:
    link = peer.link
    state = link.state.value if link.retry_s is None else f"{link.state.value} {fmt.age(link.retry_s)}"
    return [
        Cell(peer.name, "bold"),
        str(peer.node),
        Cell("up, it dials" if link.one_way else state, STYLES[link.state]),
        fmt.mem(link.sent_bytes),
        fmt.mem(link.received_bytes),
        f"{link.sent}/{link.received}",
        "never" if link.heard_s is None else fmt.age(link.heard_s),
        str(link.dials),
        str(link.failures) if link.failures else "·",
        _words(link.dropped) or "·",
        link.address or "?",
        "" if link.state is LinkState.UP else link.error,  # the error is outdated once the link is up
    ]
