"""`omview serve`: the engine without the app."""

from __future__ import annotations

import asyncio

import click

from omcore import FULL_VERSION
from omcore.config import parse_config
from omcore.engine import launch, replace_engine
from omcore.errors import EngineUnreachable
from omcore.language.node_names import check_name


@click.command()
@click.option("--name", default="", metavar="NAME", help="Name of this node (default: the host name).")
@click.option("--listen", multiple=True, metavar="ADDR", help="Listen for peers on this address; may be repeated.")
@click.option("--daemon", is_flag=True, help="Go to the background once it answers; restart after a crash.")
@click.option("--system", is_flag=True, help="As root: one engine for all users of this machine (see service).")
@click.option("--stop", is_flag=True, help="Stop the engine; its jobs keep running.")
@click.option("--restart", is_flag=True, help="Restart the engine with this version; its jobs keep running.")
def serve(name: str, listen: tuple[str, ...], daemon: bool, system: bool, stop: bool, restart: bool) -> None:
    """Run this machine's engine until ^C. Jobs outlive it, and the next engine picks them up.

    By default it serves only you and needs no root. It opens no network port until a second machine joins. With
    --system it serves all users of this machine: normal permissions apply, and jobs run as their owners.
    """
    if stop and restart:
        raise click.UsageError("--stop and --restart cannot be used together.")
    if stop:
        if (old := replace_engine.running_or_starting(system)) is None:
            if replace_engine.call_off_restart(system):
                click.echo("The engine has crashed, and will not be started again.")
                return
            raise EngineUnreachable("No engine runs here.", "Start one: omview serve --daemon (or just: omview)")
        asyncio.run(replace_engine.stop(old))
        click.echo("The engine has ended.")
        return
    given: dict[str, object] = {}
    if name:
        given["name"] = name
    if listen:
        given["listen"] = list(listen)
    parse_config(given, "omview serve")
    if name:
        check_name(name)
    if restart:
        replace_engine.restart(name, listen, system)
        click.echo(f"The engine of omview {FULL_VERSION} runs now.")
        return
    other_version = launch.serve(name=name, listen=listen, daemon=daemon, system=system)
    if daemon:
        click.echo(other_version or "The engine answers.")
