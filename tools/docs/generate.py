"""`make docs`: writes the reference pages and the man pages from the code.  With --check it only names stale ones."""

from __future__ import annotations

import ast
import inspect
import itertools
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec

from omcore.capture.compare import expected
from omcore.config import ALLOWED, Config
from omcore.preflight.table import GROUPS, Fate, Row
from omview import commands
from omview.cli.help import full_help
from omview.cli.root import root
from tools.docs import behaviour, limits

DOCS = Path(__file__).parents[2] / "docs"
MADE = "`make docs` writes this page from the code."
SETTINGS = """Settings are in `~/.config/omview/config.toml`, and for the system engine in `/etc/omview/config.toml`.
None is needed. An engine reads them when it starts; `omview serve --restart` applies a change.
Keys that begin with `gossip.` should be the same on all nodes."""
VARIABLES = """## Environment variables

| variable | effect |
|---|---|
| `OMVIEW_NAME`, `OMVIEW_LOG_LEVEL` | override the settings `name` and `log_level` |
| `OMVIEW_CRIU` | names a CRIU of your own |
| `OMVIEW_DEBIAN_MIRROR` | says where `omview doctor --fix` fetches CRIU |
| `NO_COLOR` | turns colours off |"""
HOLDINGS = """Before a move, an adoption or a checkpoint, omview lists what each process holds and looks it up in this
table. `omview can-move JOB` shows the result. [What moves](what-moves.md) has the programs that were tried."""
DIFFERENCES = """Before the commit, omview
[compares the copy with the original](behaviour/move-rules.md#the-comparison).
These differences are accepted. Any other that it finds rolls the move back."""
FATES = {
    Fate.CARRIED: ("Carried", "A test moves each of these and checks it afterwards.", ""),
    Fate.CHANGED: ("Changed", "These differ after a move. The balancer moves such a job.", "after the move"),
    Fate.LOST: (
        "Lost",
        "`can-move` answers yes with a loss. `migrate` and `drain` [ask first](behaviour/losses.md),"
        " and the balancer leaves such a job.",
        "what `can-move` says",
    ),
    Fate.UNSEEN: (
        "Lost without a warning",
        "`can-move` does not see these. Keep a program that depends on one in its place with `omview lock`.",
        "after the move",
    ),
    Fate.REFUSED: ("Refused", "The job stays where it is, untouched.", "code, and what helps"),
    Fate.UNKNOWN: (
        "Unknown",
        "No test covers these. They are refused with the code `unknown`, and so is anything that this page lacks,\n"
        "such as a feature of a newer kernel. `omview migrate --allow-unknown` overrides that for one move.",
        "",
    ),
}


def helps(ctx: click.Context) -> Iterator[tuple[str, str]]:
    """Yield a command and all below it, each with its help."""
    if ctx.command.params or not (ctx.command.help or "").startswith("Today:"):  # old commands have a page of their own
        yield ctx.command_path, full_help(ctx)
    if isinstance(ctx.command, click.Group):
        for name in ctx.command.list_commands(ctx):
            if (command := ctx.command.get_command(ctx, name)) and not command.hidden:
                yield from helps(click.Context(command, ctx, name))


def settings(defaults: msgspec.Struct, table: str = "") -> Iterator[tuple[str, str, str, str]]:
    """Yield key, default, meaning and allowed values; the meaning is the docstring below the field."""
    (source,) = ast.parse(inspect.getsource(type(defaults))).body
    assert isinstance(source, ast.ClassDef)
    for field, below in itertools.pairwise([*source.body, None]):
        if not isinstance(field, ast.AnnAssign):
            continue
        name = ast.unparse(field.target)
        if isinstance(default := getattr(defaults, name), msgspec.Struct):
            yield from settings(default, f"{name}.")
        elif isinstance(below, ast.Expr):
            meaning = " ".join(ast.literal_eval(below.value).split())
            yield table + name, json.dumps(default), meaning, ALLOWED[table + name]
        else:
            raise SystemExit(f"The setting {name} needs a docstring below it, in omcore/config.py.")


def keys() -> str:
    """Return the tables of the app's keys, one for each group."""
    text = ""
    for group in dict.fromkeys(command.group for command in commands.COMMANDS):
        text += f"\n## {group.capitalize()}\n\n| keys | action | screens | id |\n|---|---|---|---|\n"
        for one in (command for command in commands.COMMANDS if command.group == group):
            named = " ".join(f"`{commands.key_name(key)}`" for key in one.keys) or "in the palette"
            screens = "all" if one.screens == commands.ALL else ", ".join(one.screens)
            text += (
                "| "
                + " | ".join(cell.replace("|", r"\|") for cell in (named, one.help, screens, f"`{one.id}`"))
                + " |\n"
            )
    return text


def holdings() -> str:
    """Return the page of what a move carries, from preflight's table."""
    text = f"# What is carried\n\n{HOLDINGS}\n\n{MADE}\n"
    for fate, (title, lead, column) in FATES.items():
        text += f"\n## {title}\n\n{lead}\n\n| kind | what |{column and f' {column} |'}\n|---|---|{column and '---|'}\n"
        for group, rows in GROUPS.items():
            for row in (row for row in rows if row.fate is fate):
                text += f"| {group} | {row.about} |{column and f' {_outcome(row)} |'}\n"
    return text


def _outcome(row: Row) -> str:
    if row.fate is Fate.LOST:
        said = row.text.replace(" ({thing})", "").format(owner="PROGRAM", thing="…")
        return f"`{row.code}`: {said}."
    return f"`{row.code}`: {row.hint}" if row.fate is Fate.REFUSED else row.effect


def roff(text: str) -> str:
    """Escape text for a man page."""
    plain = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq").replace("`", "")
    return "".join(f"\\&{line}\n" if line.startswith(".") else f"{line}\n" for line in plain.splitlines())


def man(name: str, section: int, about: str, body: str, also: str) -> str:
    """Return a whole man page."""
    head = f'.TH {name.upper()} {section} "" omview\n.SH NAME\n{roff(f"{name} - {about}")}'
    return f"{head}{body}.SH SEE ALSO\n{roff(also)}.PP\nomview help shows the whole manual.\n"


def made() -> dict[str, str]:
    """Return the text of each generated file."""
    verbs = list(helps(click.Context(root, info_name="omview", terminal_width=72, help_option_names=[])))
    known = list(settings(Config()))
    verbs_man = "".join(f'.SH "{name.upper()}"\n.nf\n{roff(text)}.fi\n' for name, text in verbs)
    settings_man = f".SH DESCRIPTION\n{roff(SETTINGS)}.SH SETTINGS\n" + "".join(
        f".TP\n\\fB{key}\\fP = {roff(default)}{roff(f'{meaning} Allowed: {allowed}.')}"
        for key, default, meaning, allowed in known
    )
    reference = {
        "commands.md": f"# Commands\n\n{MADE}\n"
        + "".join(f"\n## {name}\n\n```\n{text}\n```\n" for name, text in verbs),
        "settings.md": f"# Settings\n\n{SETTINGS}\n\n{MADE}\n\n"
        + "| key | default | meaning | allowed |\n|---|---|---|---|\n"
        + "".join(f"| `{key}` | `{default}` | {meaning} | {allowed} |\n" for key, default, meaning, allowed in known)
        + f"\n{VARIABLES}\n",
        "behaviour.md": behaviour.page(MADE),
        "limits.md": limits.page(MADE),
        "what-is-carried.md": holdings(),
        "what-may-differ.md": f"# What may differ\n\n{DIFFERENCES}\n\n{MADE}\n\n| what | why |\n|---|---|\n"
        + "".join(f"| {row.what} | {row.why} |\n" for row in expected.TABLE),
        "keys.md": f"# Keys of the app\n\n[The app](app.md) says how to change a key by its id. {MADE}\n{keys()}",
    }
    return {
        **{f"reference/{name}": text for name, text in reference.items()},
        "man/man1/omview.1": man("omview", 1, "use Linux machines as one", verbs_man, "omview-config(5), criu(8)"),
        "man/man5/omview-config.5": man("omview-config", 5, "the settings of omview", settings_man, "omview(1)"),
    }


def main(words: list[str]) -> int:
    """Write or check the pages; 1 if a check finds stale ones."""
    pages = {DOCS / name: text for name, text in made().items()}
    stale = [path for path, text in pages.items() if not path.exists() or path.read_text("utf-8") != text]
    for path in stale:
        if "--check" in words:
            print(f"{path.relative_to(DOCS.parent)} is stale: make docs", file=sys.stderr)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(pages[path], "utf-8")
    return int(bool(stale) and "--check" in words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
