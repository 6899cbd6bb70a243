"""`omview sessions`, `tell` and `disconnect`: who is logged in to which node.  See docs/reference/json.md."""

from __future__ import annotations

import asyncio
import sys

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError, PeerUnreachable, Refused, UsageError
from omcore.protocol.requests import SessionsSeen
from omcore.types import ClusterView, Connection, SessionView
from omview import format as fmt
from omview.cli.connect import first_view, with_client
from omview.cli.find import find_node, node_name
from omview.cli.output import Cell, Column, as_json, print_json, print_line, print_table
from omview.disconnecting import end_session
from omview.json_text import Json
from omview.model.session_groups import IDLE_S, Path, in_front, paths, sums

WATCH_S = 2.0
HOME_AND_CLEAR = "\x1b[H\x1b[J"


@click.command()
@click.option("--watch", is_flag=True, help="Refresh every two seconds, until ^C.")
@as_json
def sessions(watch: bool, as_json: bool) -> None:
    """Show who is logged in to which node, from where, and what runs in the foreground.

    Any terminal counts: ssh, mosh, an editor's, or the console. A session includes what runs in its tmux or screen.
    Detached tmux, screen and nohup work has rows of its own.

    An ordinary user's engine sees other users' sessions only as `ps` shows them.
    """

    async def look(client: Client) -> None:
        while True:
            view, seen = await first_view(client), await client.sessions()
            if as_json:
                _print_fields(view, seen, lines=watch)
            else:
                if watch and sys.stdout.isatty():
                    sys.stdout.write(HOME_AND_CLEAR)
                _print(view, seen)
            sys.stdout.flush()
            if not watch:
                return
            await asyncio.sleep(WATCH_S)

    with_client(look)


where_argument = click.argument("where", metavar="NODE:TTY")


@click.command()
@where_argument
@click.argument("text", nargs=-1, required=True)
def tell(where: str, text: tuple[str, ...]) -> None:
    """Write a line to one terminal, such as birch:pts/3, or to all terminals of a node.

    You can write to your own sessions; root can write to all.
    """

    async def act(client: Client) -> list[str]:
        found = _find(await first_view(client), await client.sessions(), where)
        said = []
        for one in found:
            try:
                said.append(await client.tell(one.key, " ".join(text)))
            except OmError as error:
                if len(found) == 1:
                    raise
                click.echo(f"{one.tty}: {error.text}", err=True)
        return said

    said = with_client(act)
    for line in said:
        click.echo(line)
    if not said:
        raise Refused(f"The message reached no terminal on {where}.")


@click.command()
@where_argument
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def disconnect(where: str, yes: bool) -> None:
    """End a login session, such as birch:pts/3. Lists the programs that would lose their terminal, and asks first."""

    async def look(client: Client) -> SessionView:
        view = await first_view(client)
        found = _find(view, await client.sessions(), where)
        if len(found) > 1 or ":" not in where:
            raise UsageError("Name one session.", f"{where}:TTY, as omview sessions shows them.")
        return found[0]

    one = with_client(look)
    click.echo(
        f"{one.user}, {one.tty}, since {fmt.age(one.age_s)}. These programs lose their terminal; most end with it:"
    )
    for proc in (proc for proc in one.procs if not proc.outlives):
        click.echo(f"{proc.key.pid:>9}  {'  ' * proc.depth}{clean(proc.command, 200)}")
    if one.inside:
        click.echo(f"What runs in its {one.inside} keeps running.")
    elif one.count > len(one.procs):
        click.echo(f"           and {one.count - len(one.procs)} more")
    if not yes and not click.confirm("Disconnect?"):
        raise Refused("Nothing was done.")
    with_client(lambda client: end_session(client, one, where.partition(":")[0]))
    click.echo(f"Disconnected {one.user} from {where}.")


def _find(view: ClusterView, seen: SessionsSeen, where: str) -> list[SessionView]:
    """Return the sessions that NODE:TTY or NODE names; raises UsageError if there are none."""
    name, _, tty = where.partition(":")
    node = find_node(view, name)
    here = [one for one in seen.sessions if one.key.node == node.number]
    found = [one for one in here if one.tty and tty in ("", one.tty)]
    if node.number in seen.silent:
        raise PeerUnreachable(f"{node.name} did not answer.")
    if not found:
        ttys = ", ".join(sorted(one.tty for one in here if one.tty))
        raise UsageError(f"Nobody is logged in at {where}.", f"Terminals there: {ttys}" if ttys else "omview sessions")
    return found


def session_fields(view: ClusterView, path: Path) -> Json:
    """Return a session for --json."""
    one = path.session
    return {
        "user": one.user,
        "node": node_name(view, one.key.node),
        "tty": one.tty or None,
        "ssh": one.ssh,
        "path": [hop.name for hop in path.hops],
        "from": None if one.came_by is None else one.came_by.far_address,
        "from_port": None if one.came_by is None else one.came_by.far_port,
        "from_name": one.origin or None,
        "age_s": round(one.age_s, 1),
        "idle_s": None if one.idle_s is None else round(one.idle_s, 1),
        "cpu_percent": None if one.cpu_percent is None else round(one.cpu_percent, 1),
        "rss_bytes": one.rss_bytes,
        "processes": one.count,
        "movable": one.movable,
        "front": one.front,
        **({"inside": one.inside, "detached": one.detached} if one.inside else {}),
        **({"through": one.through} if one.through else {}),
        "pid": one.key.pid,
        "holder_pid": one.holder.pid,
        "tree": [
            {"pid": proc.key.pid, "depth": proc.depth, "command": proc.command, "front": proc.front}
            for proc in one.procs
        ],
        "out": [_line_fields(line) for line in one.out],
    }


def _line_fields(line: Connection) -> Json:
    return {"from": line.address, "from_port": line.port, "to": line.far_address, "to_port": line.far_port}


def _print_fields(view: ClusterView, seen: SessionsSeen, lines: bool) -> None:
    fields: list[Json] = [session_fields(view, path) for path in paths(seen, view)]
    if lines:
        print_line(fields)
    else:
        print_json(fields)
    _say_silent(view, seen)


def _print(view: ClusterView, seen: SessionsSeen) -> None:
    every = sorted(paths(seen, view), key=lambda path: (path.session.user.casefold(), path.origin.name, len(path.hops)))
    if every:
        columns = (
            Column("USER"),
            Column("PATH", cut=True),
            Column("TTY", keep=3),
            Column("SINCE", "right", keep=4),
            Column("IDLE", "right"),
            Column("CPU", "right"),
            Column("MEM", "right", keep=2),
            Column("MOVABLE", "right", keep=5),
            Column("FOREGROUND", cut=True),
        )
        print_table(columns, [_row(path) for path in every])
        total = sums(every)
        click.echo(
            f"\n{fmt.count(total.sessions, 'session')} of {fmt.count(total.people, 'person', 'people')}, "
            f"{fmt.count(total.chains, 'chain')}, {total.idle} idle for an hour or more."
            + f" {total.detached} detached."
            * bool(total.detached)
        )
        if any(path.session.movable for path in every):
            click.echo("To move one program: omview migrate PID NODE; all of yours: omview drain NODE --adopt")
    else:
        click.echo("Nobody is logged in on the nodes that answered." if seen.silent else "Nobody is logged in.")
    _say_silent(view, seen)


def _say_silent(view: ClusterView, seen: SessionsSeen) -> None:
    for number in seen.silent:
        click.echo(f"{node_name(view, number)} did not answer.", err=True)


def _row(path: Path) -> list[Cell | str]:
    one = path.session
    idle = one.idle_s is not None and one.idle_s >= IDLE_S
    return [
        Cell(one.user, "bold"),
        " > ".join(hop.name for hop in path.hops),
        one.tty or "·",
        fmt.age(one.age_s),
        Cell("·" if one.idle_s is None else fmt.age(one.idle_s), "busy" if idle else ""),
        fmt.cpu(one.cpu_percent),
        fmt.mem(one.rss_bytes),
        "?" if one.movable is None else str(one.movable),
        in_front(one) or "·",
    ]
