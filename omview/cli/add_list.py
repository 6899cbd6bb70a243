"""`omview add --list FILE`: adds many machines, a few at a time; a dead one delays no other."""

from __future__ import annotations

import asyncio
import sys
from typing import BinaryIO

import click
import msgspec

from omcore.common.ssh import check_host
from omcore.common.text import NotText, clean, decode, lines_of
from omcore.engine.launch import connect_or_start
from omcore.errors import OmError, UsageError
from omcore.setup.remote.bring_criu import Supply
from omview.cli.input_files import read_at_most
from omview.ssh_join import bring_in

AT_ONCE = 8
MAX_HOSTS = 1000
MAX_BYTES = 10 << 20
MOST_S = 1200.0  # timeout per machine, including an installation over a slow link


class Failed(msgspec.Struct, frozen=True):
    """A machine that was not added, and why."""

    host: str
    text: str
    hint: str


def read_hosts(source: BinaryIO) -> tuple[str, ...]:
    """Read a file with one host a line, without blank lines, comments and repetitions.

    Raises UsageError, with the line, for an invalid name.
    """
    found: dict[str, None] = {}
    if (data := read_at_most(source, MAX_BYTES)) is None:
        raise UsageError(f"The list is larger than {MAX_BYTES >> 20} MiB.", "Split it.")
    try:
        text = decode(data)
    except NotText as error:
        raise UsageError(f"{error}", "Save the list as UTF-8.") from error
    for number, line in enumerate(lines_of(text), 1):
        if word := line.partition("#")[0].strip():
            try:
                found[check_host(word)] = None
            except UsageError as error:
                raise UsageError(f"line {number}: {error.text}", error.hint) from error
    if not found or len(found) > MAX_HOSTS:
        raise UsageError(f"There are {len(found)} hosts in the list; 1 to {MAX_HOSTS} can be added.")
    return tuple(found)


def add_list(hosts: tuple[str, ...], again: bool, look: bool, program: str | None) -> int:
    """Add all machines; return 1 if one failed."""
    failed = asyncio.run(_add_list(hosts, again, look, program))
    done = len(hosts) - len(failed)
    click.echo(f"{done} of {len(hosts)} {'machine' if len(hosts) == 1 else 'machines'} in this cluster.")
    for failure in failed:
        print(f"omview: {failure.host} was not added: {failure.text}", file=sys.stderr)
        if failure.hint:
            print(f"  hint: {failure.hint}", file=sys.stderr)
    return 1 if failed else 0


async def _add_list(hosts: tuple[str, ...], again: bool, look: bool, program: str | None) -> list[Failed]:
    places = asyncio.Semaphore(AT_ONCE)
    supply = Supply()
    failed: dict[str, Failed] = {}
    ended = 0

    def tell(host: str, text: str) -> None:
        print(f"[{ended}/{len(hosts)}] {host}: {text}", file=sys.stderr, flush=True)

    async with await connect_or_start() as client:

        async def one(host: str) -> None:
            nonlocal ended
            async with places:
                try:
                    async with asyncio.timeout(MOST_S):
                        text = await bring_in(
                            client,
                            host,
                            again=again,
                            look=look,
                            program=program,
                            say=lambda text: tell(host, text),
                            alone=True,
                            supply=supply,
                        )
                    told = text.removeprefix(f"{host}: ")
                except TimeoutError:
                    failed[host] = Failed(host, f"it took longer than {MOST_S / 60:.0f} minutes.", "")
                    told = "not added"
                except OmError as error:
                    failed[host] = Failed(host, clean(error.text, 1500), clean(error.hint, 1000))
                    told = "not added"
                ended += 1
                tell(host, told)

        async with asyncio.TaskGroup() as group:
            for host in hosts:
                group.create_task(one(host))
    return [failed[host] for host in hosts if host in failed]
