"""`omview can-move --name`: looks a program up among the tested programs and this cluster's past moves."""

from __future__ import annotations

import os
import re

import click
import msgspec

from omcore.common.paths import manual
from omcore.common.text import clean
from omcore.errors import EngineUnreachable
from omcore.protocol.requests import MovesCounted
from omview.cli.connect import with_client
from omview.cli.output import print_json

PAGE = manual() / "reference/what-moves.md"
"""A link to the page in docs/; a wheel has a copy."""
NO_SUBJECTS = {"", "a", "the", "three", "common", "mkdir", "chmod"}
"""Leading words of a row that do not name the tested program. `mkdir` and `chmod` only set up the test."""


class Tried(msgspec.Struct, frozen=True):
    """A row of the table of tested programs in docs/reference/what-moves.md."""

    program: str
    command: str
    root: str
    user: str
    saved: str
    adopted: str
    note: str

    def is_about(self, name: str) -> bool:
        """Return True if the row's title begins with this program, or its command does."""
        title = re.sub(r"^a (program (in|under) )?|^GNU ", "", self.program).lower()
        command = re.sub(r"^(omview run .*? -- )?(… \| )?(\w+=\S* )*", "", self.command).partition(" ")[0]
        names = {re.split(r"[ ,']", title)[0], os.path.basename(command).lower()}
        return name.lower() in names - NO_SUBJECTS and not self.program.startswith("a script")


def tried() -> list[Tried]:
    """Return the programs that `make test-kinds` moved, or could not."""
    section = PAGE.read_text(encoding="utf-8").partition("\n## Programs\n")[2].partition("\n## ")[0]
    rows = [re.split(r"(?<!\\)\|", line)[1:-1] for line in section.splitlines() if line.startswith("| ")]
    return [Tried(*(cell.strip(" `*").replace("\\|", "|") for cell in row)) for row in rows[1:]]


def by_name(name: str, as_json: bool) -> int:
    """Print what is known about moving the program `name`. Return 0 if it is known to have moved, otherwise 1."""
    name = clean(os.path.basename(name), 64)
    rows = [row for row in tried() if row.is_about(name)]
    try:
        seen = with_client(lambda client: client.moves_of(name))
    except EngineUnreachable:
        seen = None
    results = [row.user if os.geteuid() else row.root for row in rows]
    moved = {result == "yes" for result in results if result not in ("not tried", "refuses itself")}
    if seen is not None:
        moved |= {outcome for outcome, count in ((True, seen.moved), (False, seen.failed)) if count}
    verdict = "unknown" if not moved else "yes" if all(moved) else "sometimes" if any(moved) else "no"
    if as_json:
        print_json(msgspec.to_builtins({"name": name, "verdict": verdict, "tried": rows, "cluster": seen}))
    else:
        click.echo(f"{verdict}: {name}")
        for row in rows:
            click.echo(f"  tried: {row.program}: as root {row.root}, as a user {row.user}. {row.note}".rstrip())
        if not rows:
            click.echo("  It is not among the programs that omview was tried with.")
        click.echo(f"  this cluster: {_sentence(seen)}")
        click.echo(f"To be sure, start it with omview run, and ask: omview can-move {name}")
    return 0 if any(moved) else 1


def _sentence(seen: MovesCounted | None) -> str:
    if seen is None:
        return "not asked, because no engine runs here"
    text = f"{seen.moved} of {seen.moved + seen.failed} moves succeeded" if seen.moved or seen.failed else "no move yet"
    text += f" ({seen.silent} of the nodes did not answer)" if seen.silent else ""
    return text + (f"; one failed with: {clean(seen.reason, 400)}" if seen.reason else "")
