"""`omview classic`: installs symlinks with the openMosix command names, and offers the same as subcommands."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import click

from omcore.errors import OmError, Refused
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
    folder = (directory or program.parent).absolute()
    names = [name for name in COMMANDS if name not in without]
    if taken := {name: other for name in names if (other := _other(name, folder))}:
        words = [*([str(directory)] if directory else []), *(f"--without {name}" for name in (*without, *taken))]
        text = f"A link would hide or replace {', '.join(taken.values())}; nothing was installed."
        raise Refused(text, f"omview classic install {' '.join(words)}")
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name in names:
            (folder / name).unlink(missing_ok=True)
            (folder / name).symlink_to(program)
    except OSError as error:
        text = f"No links can be made in {folder}: {error.strerror}."
        raise OmError(text, "omview classic install ~/.local/bin") from error
    click.echo(f"{len(names)} commands are in {folder}: {' '.join(names)}")
    if folder.resolve() not in [Path(place).resolve() for place in os.get_exec_path()]:
        click.echo(f'Your shell finds them after: export PATH="{folder}:$PATH"')


@classic.command()
@_directory
def remove(directory: Path | None) -> None:
    """Remove the links from DIR, or from omview's directory. Other programs are not touched."""
    folder = directory or _program().parent
    links = [folder / name for name in COMMANDS if _is_ours(folder / name)]
    try:
        for link in links:
            link.unlink()
    except OSError as error:
        raise OmError(f"{error.filename} cannot be removed: {error.strerror}.", "Try it with sudo.") from error
    click.echo(f"{len(links)} links were removed from {folder}.")


def _program() -> Path:
    """Return the path by which omview was invoked. Symlinks are not resolved, because updates change their targets."""
    for path in (Path(sys.argv[0]), Path(sys.executable).with_name("omview"), Path(shutil.which("omview") or "")):
        if path.name == "omview" and path.is_file() and not path.is_relative_to("/run"):  # jobs do not see /run
            return path.absolute()
    raise OmError("There is no program called omview to link to.", "Without links: python -m omview classic mosctl ...")


def _is_ours(path: Path) -> bool:
    return os.path.islink(path) and path.readlink().name == "omview"


def _other(name: str, folder: Path) -> str:
    """Return the path of another program with this name; "" if there is none."""
    found = [str(folder / name), *(shutil.which(name, path=place) or "" for place in os.get_exec_path())]
    return next((path for path in found if os.path.lexists(path) and not _is_ours(Path(path))), "")
