"""`omview slurm`: installs and removes the links with the names of Slurm's commands."""

from __future__ import annotations

import os

import click

from omcore.errors import Refused
from omview.cli import links
from omview.own_slurm import COMMANDS

_directory = click.argument("directory", metavar="[DIR]", required=False, type=click.Path())
_NOT_INSTALLED = "Install omview first, in a clone: pipx install --python python3.15 ."


@click.group()
def slurm() -> None:
    """Let Snakemake, submitit, Dask and other tools that speak to Slurm use omview's queue.

    After `install`, the commands sbatch, squeue, sacct, scancel, srun, sinfo and scontrol work as far as such tools
    need them. See `omview help workflows`.
    """


@slurm.command()
@_directory
def install(directory: str | None) -> None:
    """Create links with the names of Slurm's commands in DIR, or in omview's directory.

    If a real Slurm is in DIR or on your PATH, nothing is done.
    """
    program = links.own_program(_NOT_INSTALLED)
    folder = os.path.abspath(directory or os.path.dirname(program))
    if taken := [other for name in COMMANDS if (other := links.in_the_way(name, folder))]:
        text = f"This machine already has Slurm's {taken[0]}; nothing was installed."
        raise Refused(text, "To use omview under that Slurm: omview help slurm")
    click.echo(links.install(COMMANDS, folder, program, "omview slurm install ~/.local/bin"))


@slurm.command()
@_directory
def remove(directory: str | None) -> None:
    """Remove the links from DIR, or from omview's directory. Other programs and queued jobs are not touched."""
    click.echo(links.remove(COMMANDS, directory or os.path.dirname(links.own_program(_NOT_INSTALLED))))
