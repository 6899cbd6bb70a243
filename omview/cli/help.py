"""`omview help`: the manual in a terminal, by page, by command, or by searching."""

from __future__ import annotations

import math
import re
import shutil
import sys
from collections.abc import Sequence

import click

from omcore.common.paths import manual
from omcore.errors import UsageError

INDEX = "guide"
WIDEST = 120
SHOWN = 3  # sections that a search finds
_FILLERS = frozenset("a an and are can do does how i if in is it must my of the to was what when which".split())
_LINK = re.compile(r"\[([^]]+)\]\((?:([\w-]+)\.md)?(?:#[\w-]+)?\)")


def pages() -> dict[str, str]:
    """Return the Markdown of all pages, by name."""
    return {path.stem: path.read_text("utf-8") for path in sorted(manual().glob("*.md"))}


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

    Without arguments, list the pages. `omview help all` describes every command and global option.
    """
    known, asked = pages(), " ".join(words) or INDEX
    if asked in known:
        _show(known[asked])
    elif asked == "all":
        click.echo(full_help(ctx.find_root()))
    elif command := _command(ctx.find_root(), asked.split()):
        click.echo(command.get_help())
    elif found := search(known, asked):
        _show("\n\n---\n\n".join(f"{text}\n\nMore: `omview help {page}`" for page, text in found))
    else:
        raise UsageError(f"The manual says nothing about {asked[:60]!a}.", "omview help lists its pages.")


def full_help(ctx: click.Context) -> str:
    """Return the help of a command with all options and subcommands, which `omview --help` abridges."""
    return click.Command.get_help(ctx.command, ctx)


def _command(ctx: click.Context, words: Sequence[str]) -> click.Context | None:
    for word in words:
        command = ctx.command.get_command(ctx, word) if isinstance(ctx.command, click.Group) else None
        if command is None:
            return None
        ctx = click.Context(command, ctx, word)
    return ctx


def search(known: dict[str, str], asked: str) -> list[tuple[str, str]]:
    """Search the manual; return the best matches as (page, section text).  Rare words and headings count most."""
    sections = [(page, part) for page, text in known.items() if page != INDEX for part in re.split(r"\n(?=##+ )", text)]
    stems = [(_stems(text.partition("\n")[0]), _stems(text)) for _, text in sections]
    scores = [0.0] * len(sections)
    for word in _stems(asked):
        having = [at for at, (_, body) in enumerate(stems) if word in body]
        for at in having:
            heading, body = stems[at]
            scores[at] += math.log(len(sections) / len(having)) * (3 * (word in heading) + 100 / (100 + len(body)))
    best = sorted(range(len(sections)), key=lambda at: -scores[at])[:SHOWN]
    return [sections[at] for at in best if scores[at] > max(scores) / 2]


def _stems(text: str) -> set[str]:
    return {re.sub(r"(?<=...)(ing|ed|es|e|s)$", "", word) for word in set(re.findall(r"\w+", text.lower())) - _FILLERS}


def _show(text: str) -> None:
    """Print Markdown: as it is into a pipe, and rendered on a terminal."""
    text = _LINK.sub(lambda link: link[1] if link[2] in (None, link[1]) else f"{link[1]} (`help {link[2]}`)", text)
    if not sys.stdout.isatty():
        click.echo(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown
    from rich.theme import Theme

    size = shutil.get_terminal_size()
    console = Console(width=min(size.columns, WIDEST), theme=Theme({"markdown.code": "cyan"}))
    with console.capture() as rendered:
        console.print(Markdown(text, code_theme="ansi_dark", hyperlinks=False))
    (click.echo_via_pager if rendered.get().count("\n") >= size.lines else click.echo)(rendered.get())
