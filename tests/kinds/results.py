"""What `make test-kinds` found so far: kept in results.json, so that a run of a few programs leaves the page whole."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Literal

import msgspec

from tests.kinds.adopted import NOT_ADOPTED
from tests.kinds.drive import Outcome
from tests.kinds.judge import HOPS as SMALL_HOPS
from tests.kinds.programs import Program
from tests.kinds.table import Kind
from tests.kinds.trial import HOPS, NOT_SAVED, Trial

FILE = Path(__file__).with_name("results.json")
PROJECT = Path(__file__).parents[2]

Came = Literal["exact", "refused", "wrong", "damaged", "barred", "untried"]
"""Moved exactly; refused beforehand with the truth; refused wrongly; damaged; does not start as a job; not tried."""


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """What came of one program as one user."""

    came: Came
    says: str = ""
    version: str = ""  # of omview


class Seen(msgspec.Struct, frozen=True, omit_defaults=True):
    """What became of a small program, in a word or two; the code of what stood in its way, in words, and what helps."""

    word: str
    code: str = ""
    reason: str = ""
    fix: str = ""


class Results(msgspec.Struct):
    """All results, by name and user ("root", "user"); `far` is by name and `--files` mode."""

    programs: dict[str, dict[str, Result]] = {}
    kinds: dict[str, dict[str, Seen]] = {}
    far: dict[str, dict[str, Seen]] = {}
    saved: dict[str, Result] = {}  # programs that an ordinary user has saved and resumed
    adopted: dict[str, dict[str, Result]] = {}
    there: str = ""  # the other distribution


def judge(program: Program, trial: Trial, version: str) -> Result:
    """Classify a trial.  A refusal counts as truthful only if the program's row expects it."""
    refusal = f"{trial.says} ({trial.hint})" if trial.hint else trial.says
    if trial.broken:
        return Result("untried", trial.broken, version)
    if program.barred and program.barred in trial.harm and not trial.moves:
        return Result("barred", trial.harm, version)
    if trial.harm:
        return Result("damaged", trial.harm + (f"; refused: {refusal}" if trial.refused else ""), version)
    if trial.failed:
        return Result("wrong", f"move {trial.moves + 1} failed: {trial.failed}", version)
    if trial.refused:
        return Result(
            "refused" if trial.refused in (*program.truth.split(), NOT_SAVED, NOT_ADOPTED) else "wrong",
            refusal,
            version,
        )
    if trial.moves < len(HOPS) and not trial.adopted:
        return Result("untried", f"it ended after {trial.moves} moves", version)
    return Result("exact", f"but: {'; '.join(trial.losses)}" if trial.losses else "", version)


def seen(kind: Kind, outcome: Outcome) -> Seen:
    """Condense the outcome of a small program for the page."""
    if outcome.trouble or outcome.out != kind.out or outcome.status != kind.status:
        return Seen("**fails**")
    if outcome.refused:
        word = f"once, then no: `{outcome.refused}`" if outcome.hops else f"no: `{outcome.refused}`"
        return Seen(word, outcome.refused, outcome.reason, outcome.fix)
    if outcome.hops != SMALL_HOPS:
        return Seen("**fails**")
    if outcome.losses:
        fix = "None: it moves, and this does not come along."
        return Seen(f"yes, but `{'`, `'.join(outcome.losses)}`", outcome.losses[0], outcome.loss, fix)
    return Seen("yes")


def load() -> Results:
    """Read the results of earlier runs."""
    try:
        return msgspec.json.decode(FILE.read_bytes(), type=Results)
    except FileNotFoundError:
        return Results()


def save(results: Results) -> None:
    """Write the results sorted and one to a line, so that git can merge two runs."""
    tables = []
    for name in ("programs", "kinds", "far", "saved", "adopted"):
        table = getattr(results, name)
        lines = [f"  {_json(key)}: {_json(table[key])}" for key in sorted(table)]
        tables.append(f'"{name}": {{\n' + ",\n".join(lines) + "\n}")
    FILE.write_text("{\n" + ",\n".join([*tables, f'"there": {_json(results.there)}']) + "\n}\n")


def _json(value: object) -> str:
    """Encode a value, with a placeholder for the directories of this run and of its Python."""
    text = msgspec.json.encode(value).decode().replace(f"{sys.base_prefix}/bin/", "PLACE/")
    return re.sub(r'[^ "]*omview-kinds[^ "\\]*', "PLACE", text)


def version() -> str:
    """The last commit that changed the product, with a + if there are uncommitted changes."""
    git = ["git", "-C", str(PROJECT)]
    log, changed = (
        subprocess.run([*git, *words, "--", "omcore", "omview"], capture_output=True, text=True, check=False).stdout
        for words in (["log", "-1", "--format=%h"], ["status", "--porcelain"])
    )
    return (log.strip() or "unknown") + ("+" if changed else "")
