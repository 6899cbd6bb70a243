"""`omview add`: bring another machine, or a list of them, into this cluster over ssh."""

from __future__ import annotations

import asyncio
import sys
from typing import BinaryIO

import click

from omcore.common.ssh import check_host
from omcore.engine.launch import connect_or_start
from omview.ssh_join import Say, bring_in
lazy from omview.cli.add_list import add_list, read_hosts


@click.command()
@click.option("--again", is_flag=True, help="Replace that machine's member list with this cluster's.")
@click.option("--look", is_flag=True, help="Add it read-only: it sees metrics, but takes no jobs and changes nothing.")
@click.option("--program", metavar="COMMAND", help="Install nothing; run omview there as COMMAND.")
@click.option(
    "--list", "listed", type=click.File("rb"), metavar="FILE", help="Add the hosts in FILE, one per line (-: stdin)."
)
@click.argument("host", metavar="[USER@]HOST", required=False)
def add(again: bool, look: bool, program: str | None, listed: BinaryIO | None, host: str | None) -> int | None:
    """Add HOST to this cluster, over ssh.

    This version of omview and CRIU are installed in your home directory there if necessary. HOST needs Python 3.15 or
    newer. To retry after a failure, or to update HOST, run the same command again.

    --list adds hosts in parallel and never asks for a password. Hosts that could not be added are listed at the end,
    and the exit status is 1.

    Use --again to recover a machine after a stolen cluster key, two conflicting keys, or a lost member list.
    """
    if (host is None) is (listed is None):
        raise click.UsageError("Name one HOST, or a list of them with --list FILE.")
    if listed is not None:
        return add_list(read_hosts(listed), again, look, program)
    assert host is not None
    check_host(host)
    click.echo(asyncio.run(_add(host, again, look, program)))
    return None


async def _add(host: str, again: bool, look: bool, program: str | None) -> str:
    async with await connect_or_start() as client:
        return await bring_in(client, host, again=again, look=look, program=program, say=teller(host))


def teller(host: str) -> Say:
    """Return a function that prints progress of one machine to standard error."""
    return lambda text: print(f"{host}: {text}", file=sys.stderr, flush=True)
