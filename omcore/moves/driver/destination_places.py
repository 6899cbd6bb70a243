"""Finds the places that a moving job will have, and asks its destination about the files that are the node's."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from omcore.common.text import clean
from omcore.errors import Refused
from omcore.files.home_mount import keys_of
from omcore.files.places import in_use
from omcore.files.places.survey import home_directory
from omcore.files.places.table import TEMPORARY, Work
from omcore.moves.driver.shared_disks import ASK_S, SharedDisks
from omcore.preflight.needs import Needs
from omcore.protocol.messages import CheckNeeds, NeedsChecked
from omcore.types import Account, Actor, Check, NodeId, PlaceTable, replace
from omcore.types.places import LONGEST_PLACE, is_within

_OF_FILES = ("file_", "cwd_")  # begin the codes of a comparison that has failed
_SHOWN = 3


class Mover(NamedTuple):
    """A job or a process that is to move."""

    needs: Needs
    owner: Actor
    account: Account | None
    began_in: str = ""  # its first working directory
    away: bool = False  # it runs on another node than its home
    table: PlaceTable | None = None  # of its pod there
    kept: tuple[str, ...] = ()  # these two as in `Work`
    own_outputs: tuple[str, ...] = ()


async def ask_with_places(
    disks: SharedDisks,
    dest: NodeId,
    mover: Mover,
    question: CheckNeeds,
    ask: Callable[[CheckNeeds], Awaitable[NeedsChecked]],
    *,
    within_s: float = ASK_S,
) -> tuple[NeedsChecked, PlaceTable | None]:
    """Return a destination's answer, and the job's table there; None if it gets nothing from its home."""

    async def attempt(table: PlaceTable | None) -> NeedsChecked:
        if table and (no := await asyncio.to_thread(_keys_in_use, mover, table)):
            return NeedsChecked((no,), 0)
        if table and table.is_whole:
            return await ask(replace(question, files="home"))
        return await ask(replace(question, files="check", table=table))

    if no := disks.why_closed(dest):
        return NeedsChecked((no,), 0), None
    if question.files == "home" or (question.files == "auto" and mover.table and mover.table.is_whole):
        return await attempt(PlaceTable()), PlaceTable()
    if question.files != "auto":
        return await ask(question), None
    work = await asyncio.to_thread(work_of, mover)
    try:
        first = await disks.place(dest, work, mover.owner, mover.account, within_s)
    except Refused:
        answer = await attempt(None)
        if any(check.fatal for check in answer.checks):  # as when it refuses the owner
            return answer, None
        raise
    if first.refusal:
        return NeedsChecked((first.refusal,), 0), None
    answer = await attempt(first.table)
    if _files_differ(answer) and not work.home_system:
        second = await disks.place(dest, replace(work, home_system=True), mover.owner, mover.account)
        if second.table not in (None, first.table) and not second.refusal:
            again = await attempt(second.table)
            return (answer, first.table) if _files_differ(again) else (again, second.table)
    return answer, first.table


def dependence(table: PlaceTable | None, home: str) -> Check:
    """Say whether a job with this table would need its home for files."""
    if table is None:
        return Check.passed("own_files", f"It would not depend on {home} for files")
    if not table.independent:
        return Check.passed("home_files", f"It would use the files of {home}, and pause while {home} is away")
    places = ", ".join(clean(path, 60) for path in table.at_home[:_SHOWN]) + ", …" * (len(table.at_home) > _SHOWN)
    return Check.passed("own_files", f"It would depend on {home} only if it uses {places}")


def _keys_in_use(mover: Mover, table: PlaceTable) -> Check | None:
    """Refuse a job that has keys open which its home would have to serve.  Blocks."""
    keys = keys_of(mover.account)
    for path in (*(file.path for file in mover.needs.files), *mover.needs.directories):
        if is_within(path, *keys) and table.is_at_home(path):
            text = f"it uses {clean(path, 200)}, and keys never leave their home"
            return Check.refusal("keys_in_use", text, "It can move when it has closed that.")
    return None


def _fits_table(path: str) -> bool:
    return path.isprintable() and len(path) <= LONGEST_PLACE


def _files_differ(answer: NeedsChecked) -> bool:
    return any(check.fatal and check.code.startswith(_OF_FILES) for check in answer.checks)


def work_of(mover: Mover) -> Work:
    """Return what decides the places of a job that has run already.  Blocks."""
    needs, before = mover.needs, mover.table
    first = mover.began_in if mover.began_in in needs.directories else next(iter(needs.directories), "")
    if not first or is_within(first, *TEMPORARY, "/dev/shm", "/run"):  # these say nothing about its disks
        first = os.path.realpath(home_directory(mover.owner.uid))
    named = tuple({*needs.directories, *(os.path.dirname(file.path) for file in needs.files)})
    # It keeps the system from which it has loaded its libraries, for as long as those fit.
    home_system = bool(before and before.is_at_home("/usr")) if mover.away else None
    return Work(
        first,
        named=named,
        home_system=home_system,
        before=before,
        kept=mover.kept,
        appended=tuple(file.path for file in needs.files if file.appends),
        own_outputs=tuple(path for path in map(os.path.realpath, mover.own_outputs) if _fits_table(path)),
        data=in_use.data_directories(mover.owner.uid),
    )
