"""`omview add`: bring another machine, or a list of them, into this cluster over ssh."""

from __future__ import annotations

import asyncio
import sys
from typing import BinaryIO

import click

from omcore.launch import connect_or_start
from omcore.ssh import check_host
from omview.ssh_join import Say, bring_in


@click.command()
@click.option("--again", is_flag=True, help="It drops what it holds to be the cluster, and takes this one's roster.")
@click.option("--look", is_flag=True, help="It may see figures, and neither jobs move there nor orders come from it.")
@click.option("--program", metavar="COMMAND", help="Install nothing: this is omview on that machine.")
@click.option(
    "--list", "listed", type=click.File("rb"), metavar="FILE", help="All hosts in it, one a line (`-`: stdin)."
)
@click.argument("host", metavar="[USER@]HOST", required=False)
def add(again: bool, look: bool, program: str | None, listed: BinaryIO | None, host: str | None) -> int | None:
    """Bring the machine that ssh reaches as HOST into this cluster.

    It installs this version in your home directory there, unless it is present. That machine needs Python 3.11 or
    newer. After a failure, or to update it, run the same command again.

    With --list many at once; nobody is asked for a password then, and one that is dead holds up no other. Exit status 1
    says that some were not added; they are named at the end.

    With --again also a machine whose cluster was taken over: a stolen cluster key, two rival ones, a lost roster.
    """
    if (host is None) is (listed is None):
        raise click.UsageError("Name one HOST, or a list of them with --list FILE.")
    if listed is not None:
        from omview.cli.add_list import add_list, read_hosts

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
