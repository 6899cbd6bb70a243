"""`omview service`: runs the engine as a systemd service."""

from __future__ import annotations

import contextlib
import os

import click

lazy from omcore.config import load_config
lazy from omcore.engine.launch import places_of, shutdown_s
lazy from omcore.errors import EngineUnreachable
lazy from omcore.setup.local.systemd import Service, need_time
lazy from omview.cli.drain import drain_here

_WHOSE = click.option("--system/--user", default=None, help="The engine for all users (root's default), or your own.")


@click.group()
def service() -> None:
    """Run the engine as a systemd service: for all users if you are root, otherwise for you."""


@service.command()
@_WHOSE
@click.option("--print", "only_print", is_flag=True, help="Print the unit and do nothing.")
def install(system: bool | None, only_print: bool) -> None:
    """Install the unit, and start it now and at every boot. Run this again after an update."""
    found = Service(_which(system))
    if only_print:
        click.echo(found.text(), nl=False)
        return
    load_config(places_of(found.system).config)  # systemd would hide its error
    for line in found.install():
        click.echo(line)


@service.command()
@_WHOSE
def status(system: bool | None) -> int:
    """Show whether the service is installed and running. The exit status is 0 if it runs, otherwise 1."""
    found = Service(_which(system)).status()
    click.echo(found.text)
    if found.hint:
        click.echo(f"  hint: {found.hint}")
    return 0 if found.running else 1


@service.command("drain", hidden=True)
@_WHOSE
def drain(system: bool | None) -> None:
    """Move all jobs away if the machine is shutting down. The unit runs this when it stops.

    The time limit is `shutdown_s` in config.toml. After the reboot `omview undrain NODE` brings them back.
    """
    which = _which(system)
    places, found = places_of(which), Service(which)
    config = load_config(places.config)
    if not config.shutdown_s or not found.goes_down():
        return
    limit_s = found.leaving_s(shutdown_s(places, config))
    need_time(limit_s)
    with contextlib.suppress(EngineUnreachable):  # the engine has already exited
        drain_here(limit_s)


@service.command()
@_WHOSE
def remove(system: bool | None) -> None:
    """Stop the service and remove its unit. Keys, settings and running jobs are kept."""
    for line in Service(_which(system)).remove():
        click.echo(line)


def _which(system: bool | None) -> bool:
    return os.geteuid() == 0 if system is None else system
