"""Fetches CRIU for the commands that need it, so that a first move needs no `omview doctor --fix`."""

from __future__ import annotations

import asyncio
import contextlib

import click

from omcore.client import Elsewhere
from omcore.setup.remote.bring_criu import Supply, place
from omview.cli.losses import can_ask


def fetch() -> None:
    """Fetch CRIU if this machine lacks it. A failure is only reported, because jobs run without CRIU."""
    asyncio.run(Supply().stock(lambda line: click.echo(f"omview: {line}", err=True)))


def offer() -> None:
    """Offer to fetch CRIU, if it is this machine that lacks it and a user is there to answer."""
    if Elsewhere.host or Elsewhere.looking or not can_ask() or (target := place()) is None:
        return
    with contextlib.suppress(click.Abort):
        if click.confirm(f"Fetch CRIU from Debian into {target} now?", default=True, err=True):
            fetch()
            if place() is None:
                click.echo("CRIU is installed. The engine finds it within 5 seconds; then try again.", err=True)
