"""How often each program moved or failed to move.  Each home counts for its jobs; queries add up all nodes."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable

import msgspec

from omcore.common import stored
from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.common.text import clean
from omcore.jobs.registry import Jobs
from omcore.moves.driver.migrate import Migrator
from omcore.protocol import messages, requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import MoveView, Step, replace
from omcore.users.visibility import Sight

log = logging.getLogger(__name__)

FILE = "move-counts.json"
MOST_ROWS = 500  # those that moved last
ASK_S = 2.0


class ProgramMoves(msgspec.Struct, frozen=True):
    """The moves of one program of one user; `reason` is that of the last failure."""

    program: str
    user: str
    moved: int = 0
    failed: int = 0
    reason: str = ""


class Stored(msgspec.Struct, frozen=True):
    """The content of move-counts.json."""

    rows: tuple[ProgramMoves, ...] = ()


class MoveCounts:
    """Counts the moves that have ended, once a second."""

    def __init__(self, jobs: Jobs, migrator: Migrator) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._migrator = migrator
        self._path = jobs.context.paths.state / FILE
        self._rows = {(row.program, row.user): row for row in (stored.read(self._path, Stored) or Stored()).rows}
        self._counted: set[str] = set()

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskMoveCount: lambda _, ask: self._own(ask.program, self._jobs.permissions.sight(None))},
            front_ends={requests.AskMovesOf: self._of_all},
        )

    def tick(self, now: float) -> None:
        """Count the moves that have ended since the last call."""
        ended = {move.id: move for move in reversed(self._migrator.moves(now)) if move.total_s is not None}
        new = [move for key, move in ended.items() if key not in self._counted]
        self._counted = set(ended)
        if not new:
            return
        for move in new:
            self._count(move)
        self._rows = dict(list(self._rows.items())[-MOST_ROWS:])
        try:
            deferred(replace_file)(self._path, stored.encode(Stored(tuple(self._rows.values()))), sync=False)
        except OSError as error:
            log.warning("move counts not written error=%s", error)

    def _count(self, move: MoveView) -> None:
        home = self._jobs.homes.get(move.job)
        if home is None or not home.meta.command:
            return
        key = clean(os.path.basename(home.meta.command[0]), 64).lower(), move.user
        row = self._rows.pop(key, None) or ProgramMoves(*key)
        if move.step is Step.DONE:
            self._rows[key] = replace(row, moved=row.moved + 1)
        else:
            self._rows[key] = replace(row, failed=row.failed + 1, reason=clean(move.error, 300))

    def _own(self, program: str, sight: Sight) -> messages.MoveCount:
        self.tick(self._context.now())
        return _sum(
            messages.MoveCount(row.moved, row.failed, row.reason if sight.whole or row.user == sight.user else "")
            for row in self._rows.values()
            if row.program == program.lower() and (not sight.hides or row.user == sight.user)
        )

    async def _of_all(self, caller: Caller, request: requests.AskMovesOf) -> requests.MovesCounted:
        context, sight = self._context, caller.sight
        question = messages.AskMoveCount(request.program[:64])
        others = () if sight.hides else context.others()
        answers = await context.ask_all(others, question, messages.MoveCount, ASK_S)
        told = [one if sight.whole else replace(one, reason="") for one in answers.told.values()]
        total = _sum([self._own(question.program, sight), *told])
        return requests.MovesCounted(total.moved, total.failed, total.reason, len(others) - len(told))


def _sum(counts: Iterable[messages.MoveCount]) -> messages.MoveCount:
    """Add up move counts, ignoring implausible values from other nodes."""
    moved, failed, reason = 0, 0, ""
    for one in counts:
        if 0 <= one.moved < 1 << 40 and 0 <= one.failed < 1 << 40:
            moved, failed, reason = moved + one.moved, failed + one.failed, reason or one.reason
    return messages.MoveCount(moved, failed, clean(reason, 300))
