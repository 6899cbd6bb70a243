"""`omview stdio`: connects the control socket with standard input and output, for `omview --host` at the other end."""

from __future__ import annotations

import asyncio

import click

from omcore.setup.remote.stdio import carry


@click.command(hidden=True)
@click.option(
    "--read-only", is_flag=True, help="Allow only requests that change nothing, including reading jobs' output."
)
def stdio(read_only: bool) -> None:
    """Connect standard input and output with the engine, as `omview --host` needs it at the other end of ssh.

    It has the authority of this login, nothing more. For a read-only key, in authorized_keys:
    restrict,command="omview stdio --read-only" ssh-ed25519 ...
    """
    asyncio.run(carry(read_only))
