"""`omview classic`: installs symlinks with the openMosix command names, and offers the same as subcommands."""

from __future__ import annotations

from pathlib import Path

import click

from omcore.errors import Refused
from omview.cli import links
from omview.cli.classic.names import COMMANDS, run_old

_directory = click.argument("directory", metavar="[DIR]", required=False, type=click.Path(path_type=Path))


class OldCommand(click.Command):
    """An openMosix command as a subcommand of `omview classic`. It parses its own arguments."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.args = args
        return args

    def invoke(self, ctx: click.Context) -> int:
        return run_old(str(self.name), ctx.args)


@click.group(commands=[OldCommand(name, help=f"Today: {old.new}") for name, old in COMMANDS.items()])
def classic() -> None:
    """The commands of openMosix.  After `install` they work by their own names."""


@classic.command()
@_directory
@click.option("--without", multiple=True, type=click.Choice(list(COMMANDS)), metavar="NAME", help="Leave this one out.")
def install(directory: Path | None, without: tuple[str, ...]) -> None:
    """Create links with the openMosix names in DIR, or in omview's directory.

    If another program in DIR or on your PATH has one of the names, nothing is done.
    """
    program = _program()
    folder = str((directory or program.parent).absolute())
    names = [name for name in COMMANDS if name not in without]
    if taken := {name: other for name in names if (other := links.in_the_way(name, folder))}:
        words = [*([str(directory)] if directory else []), *(f"--without {name}" for name in (*without, *taken))]
        text = f"A link would hide or replace {', '.join(taken.values())}; nothing was installed."
        raise Refused(text, f"omview classic install {' '.join(words)}")
    click.echo(links.install(names, folder, str(program), "omview classic install ~/.local/bin"))


@classic.command()
@_directory
def remove(directory: Path | None) -> None:
    """Remove the links from DIR, or from omview's directory. Other programs are not touched."""
    click.echo(links.remove(COMMANDS, str(directory or _program().parent)))


def _program() -> Path:
    return Path(links.own_program("Without links: python -m omview classic mosctl ..."))
