"""`omview lab up|exec|off|status|down`: a cluster of test hosts on this one machine."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence

import click

from omcore.common.exit_status import end_like
from omcore.setup.lab import DEFAULT_NAME, HostStatus, LabStatus, all_labs
from omcore.setup.lab import down as end_lab
from omcore.setup.lab import status as lab_status
from omcore.setup.lab import up as make_lab
from omview.cli import progress
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.cli.sizes import mebibytes
from omview.json_text import Json
lazy from omcore.setup.lab.demo import start_jobs
lazy from omcore.setup.lab.enter import enter
lazy from omcore.setup.lab.power import power_off
lazy from omview.cli.fetch_criu import fetch

MIB = 2**20

name_option = click.option(
    "--name", default=DEFAULT_NAME, show_default=True, metavar="LAB", help="Name of the lab; several can run at once."
)


@click.group()
def lab() -> None:
    """A cluster of test hosts on this one machine.

    Each host has its own processes, network address, /tmp, /run and engine; the rest of the file system is
    this machine's. No root needed. When the lab goes down, or is killed, nothing is left of it.
    """


@lab.command()
@click.option("-n", "hosts", default=3, show_default=True, metavar="N", help="Number of hosts.")
@click.option(
    "--cpu",
    type=float,
    metavar="CORES",
    help="Cores per host, e.g. 0.5; 0 for no limit (default: an equal share of this machine).",
)
@click.option(
    "--memory", callback=mebibytes, metavar="SIZE", help="Memory per host: 2G, or a number of MiB (default: no limit)."
)
@click.option("--jobs", is_flag=True, help="Start a few demo jobs, too.")
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="LINE",
    help="A line for each host's config.toml, e.g. 'balance = true'; may be given several times.",
)
@click.option("--cached", default="", metavar="DIR", help="Give each host its own cache of DIR, as on NFS. Needs FUSE.")
@click.option(
    "--own",
    multiple=True,
    metavar="DIR",
    help="Give each host an empty disk of its own at DIR; may be given several times.",
)
@click.option("--engine-command", default="", metavar="CMD", help="Run this in each host instead of the engine.")
@name_option
def up(
    hosts: int,
    cpu: float | None,
    memory: int | None,
    jobs: bool,
    settings: tuple[str, ...],
    cached: str,
    own: tuple[str, ...],
    engine_command: str,
    name: str,
) -> None:
    """Create the hosts, start their engines, and wait until they respond. CRIU is fetched if it is missing."""
    if jobs and engine_command:
        raise click.UsageError("--jobs needs real engines; leave --engine-command out.")
    if settings and engine_command:
        raise click.UsageError("--set is for real engines; leave --engine-command out.")
    if not engine_command:
        fetch()
    share = _fair_share(hosts) if cpu is None else cpu or None
    made = make_lab(
        name,
        hosts,
        cpu=share,
        engine_command=shlex.split(engine_command) or None,
        memory_bytes=None if memory is None else memory * MIB,
        say=progress.step,
        settings=settings,
        cached=cached,
        own=own,
    )
    progress.show()
    started: Mapping[str, Sequence[str]] | None = None
    if jobs:
        progress.step("starting the jobs")
        try:
            started = start_jobs(made)
        except BaseException:
            progress.show()
            end_lab(name)
            raise
        progress.show()
    _show(made, started)
    option = "" if name == DEFAULT_NAME else f"--name {name} "
    click.echo(f"\nTry: omview lab exec {option}{made.hosts[0].name} -- omview")


@lab.command(name="exec", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@name_option
@click.argument("node")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def exec_(name: str, node: str, command: tuple[str, ...]) -> None:
    """Run a command in a host (NODE is its name or number), in this terminal.

    Signals, exit status and death by a signal are the command's own. The host's CPU share limits its engine and
    its jobs only: to load a host, start a job there (omview run).
    """
    words = command[1:] if command[0] == "--" else command
    if not words:
        raise click.UsageError("There is no command after --.")
    code = enter(name, node, words)
    sys.stdout.flush()
    os._exit(end_like(code))


@lab.command()
@name_option
@click.argument("node")
def off(name: str, node: str) -> int:
    """Cut the power of a host: its engine and jobs die at once, its disk stays.

    To boot it again: omview lab exec NODE -- omview serve --daemon
    """
    return power_off(name, node)


@lab.command()
@as_json
@name_option
def status(as_json: bool, name: str) -> None:
    """Show the hosts of the lab."""
    found = lab_status(name)
    if as_json:
        print_json(status_json(found))
    else:
        _show(found)


@lab.command()
@click.option("--all", "every", is_flag=True, help="Remove all your labs.")
@name_option
def down(every: bool, name: str) -> None:
    """Remove the lab with its jobs, engines, hosts and their files."""
    for one in all_labs() if every else (name,):
        click.echo(f"lab {one} is down" if end_lab(one) else f"there is no lab {one}: nothing to do")


def status_json(found: LabStatus) -> Json:
    """Return a lab for --json."""
    hosts: list[Json] = [
        {
            "name": host.name,
            "number": host.number,
            "address": host.address,
            "pid": host.pid,
            "cpu": host.cpu,
            "engine_pid": host.engine_pid,
            "engine_alive": host.engine_alive,
            "engine_exit": host.engine_exit,
            "cgroup": list(host.cgroup),
        }
        for host in found.hosts
    ]
    return {
        "name": found.name,
        "state": found.state,
        "holder": found.holder,
        "rootless": found.rootless,
        "note": found.note,
        "hosts": hosts,
    }


def _show(found: LabStatus, jobs: Mapping[str, Sequence[str]] | None = None) -> None:
    """Print a table of the lab's hosts. With `jobs`, show the jobs started on each host instead of PIDs."""
    columns = [Column("HOST"), Column("ADDRESS"), Column("CPU", "right")]
    columns += [Column("PID", "right"), Column("ENGINE")] if jobs is None else [Column("JOBS")]
    rows: list[list[Cell | str]] = []
    for host in found.hosts:
        cpu = "no limit" if host.cpu is None else f"{host.cpu:g}"
        row: list[Cell | str] = [host.name, host.address, cpu]
        if jobs is None:
            row += [str(host.pid or "?"), _engine(found, host)]
        else:
            row.append(", ".join(jobs[host.name]) or Cell("none yet", "faint"))
        rows.append(row)
    print_table(columns, rows)
    if found.note:
        click.echo(found.note)


def _engine(found: LabStatus, host: HostStatus) -> Cell:
    if host.engine_alive:
        return Cell("runs", "good")
    if host.engine_exit is not None:
        return Cell(f"ended with {host.engine_exit}", "bad")
    return Cell("gone" if found.state == "up" else "starting", "busy")


def _fair_share(hosts: int) -> float:
    """Return each lab host's CPU limit in cores: an equal share of this machine, between 0.1 and 1."""
    return max(0.1, min(1.0, round((os.cpu_count() or 1) / max(1, hosts), 2)))
