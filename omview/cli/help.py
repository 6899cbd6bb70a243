"""`omview help`: the manual in a terminal, by page, by command, or by searching."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Sequence

import click
lazy from rich.console import Console
lazy from rich.markdown import Markdown
lazy from rich.theme import Theme

from omcore.errors import UsageError
from omview.cli.help_links import sections_on
from omview.cli.help_pages import pages, search, topic
from omview.cli.short_help import FULL

WIDEST = 120
_LINK = re.compile(r"\[([^]]+)\]\((?:(?:[\w.]+/)*([\w-]+)\.md)?(?:#([\w-]+))?\)")
_UNSHOWN = re.compile(r'^!\[.*\n\n?|<a id="[\w-]+"></a>', re.MULTILINE)  # pictures and anchors


@click.command("help")
@click.argument(
    "words",
    nargs=-1,
    metavar="[PAGE|COMMAND|WORD...]",
    shell_complete=lambda _, __, begun: [name for name in pages() if name.startswith(begun)],
)
@click.pass_context
def show_help(ctx: click.Context, words: tuple[str, ...]) -> None:
    """Show a page of the manual or the help of a command. Any other words search the manual.

    Without arguments, list the pages. A heading after PAGE shows only that section.
    `omview help all` describes every command and global option.
    """
    asked = " ".join(words) or "index"
    if named := topic(asked):
        _show(named)
    elif asked == "all":
        click.echo(full_help(ctx.find_root()))
    elif command := _command(ctx.find_root(), asked.split()):
        click.echo(full_help(command))
    elif found := search(asked) or [(page, topic(page)) for page in sections_on([asked])]:
        _show("\n\n---\n\n".join(f"{text}\n\nMore: `omview help {page}`" for page, text in found))
    else:
        raise UsageError(f"The manual says nothing about {asked[:60]!a}.", "omview help lists its pages.")


def full_help(ctx: click.Context) -> str:
    """Return the help of a command with all options and subcommands, which --help abridges."""
    ctx.meta[FULL] = True
    return click.Command.get_help(ctx.command, ctx)


def _command(ctx: click.Context, words: Sequence[str]) -> click.Context | None:
    for word in words:
        command = ctx.command.get_command(ctx, word) if isinstance(ctx.command, click.Group) else None
        if command is None:
            return None
        ctx = click.Context(command, ctx, word)
    return ctx


def _as_command(link: re.Match[str]) -> str:
    label, page, section = link.groups()
    target = f"{page} {section}" if section else page
    return label if page is None or target == label else f"{label} (`help {target}`)"


def _show(text: str) -> None:
    """Print Markdown: as it is into a pipe, and rendered on a terminal."""
    text = _LINK.sub(_as_command, _UNSHOWN.sub("", text))
    if not sys.stdout.isatty():
        click.echo(text)
        return
    size = shutil.get_terminal_size()
    console = Console(width=min(size.columns, WIDEST), theme=Theme({"markdown.code": "cyan"}))
    with console.capture() as rendered:
        console.print(Markdown(text, code_theme="ansi_dark", hyperlinks=False))
    (click.echo_via_pager if rendered.get().count("\n") >= size.lines else click.echo)(rendered.get())
