"""Lets the steps of a job share its cores, memory and cards, by the table of `omcore.common.batch_steps`.

A line counts while one of its processes lives, so nothing has to stay beside a task to remove it.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Callable

from omcore.common import batch_steps
from omcore.host.linux import procfs

_PAUSE_S, _LONGEST_PAUSE_S = 0.1, 3.0
_THREADS = 20  # the field of /proc/PID/stat


class StepShare:
    """What a job has, or what a step takes of it."""

    def __init__(
        self, cores: int = 0, mem_bytes: int = 0, cards: list[str] | None = None, places: list[int] | None = None
    ) -> None:
        self.cores, self.mem_bytes, self.cards = cores, mem_bytes, cards or []
        self.places = places or []  # if its tasks are bound: which of the job's cores they have, counted from 0


class Table:
    """The steps that run.  Each row has the PIDs of the tasks, that of `srun`, and the share."""

    def __init__(self, text: str, lives: Callable[[int], bool]) -> None:
        head, *lines = text.splitlines() or ["0 0"]
        self.made, self.newest = map(int, head.split())  # how many steps have a number; the highest that has begun
        self.rows: list[tuple[list[int], int, StepShare]] = []
        for tasks, holder, cores, mem_bytes, places, *cards in map(str.split, lines):
            if any(map(lives, pids := [int(holder), *_numbers(tasks)])):
                self.rows.append((pids[1:], pids[0], StepShare(int(cores), int(mem_bytes), cards, _numbers(places))))

    def __str__(self) -> str:
        lines = [f"{self.made} {self.newest}"]
        for tasks, holder, share in self.rows:
            words = _word(tasks), holder, share.cores, share.mem_bytes, _word(share.places), *share.cards
            lines.append(" ".join(map(str, words)))
        return "".join(f"{line}\n" for line in lines)

    def room_for(self, wanted: StepShare, job: StepShare) -> StepShare | None:
        """Return a share of the job that is as large as the wanted one and free, or None."""
        held = [share for _, _, share in self.rows]
        cards = [card for card in job.cards if not any(card in share.cards for share in held)]
        if (
            sum(share.cores for share in held) + wanted.cores > job.cores
            or sum(share.mem_bytes for share in held) + wanted.mem_bytes > job.mem_bytes
            or len(cards) < len(wanted.cards)
        ):
            return None
        places = sorted(set(range(job.cores)).difference(*(share.places for share in held)))
        return StepShare(wanted.cores, wanted.mem_bytes, cards[: len(wanted.cards)], places[: len(wanted.places)])


def _word(numbers: list[int]) -> str:
    return ",".join(map(str, numbers)) or "-"


def _numbers(word: str) -> list[int]:
    return [int(one) for one in word.split(",") if one != "-"]


class _Changing:
    """Gives the table to one `srun` at a time, and writes it back."""

    def __enter__(self) -> Table:
        self._lock = os.open(os.path.dirname(batch_steps.TABLE), os.O_RDONLY)
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        self._table = _read()
        return self._table

    def __exit__(self, *_: object) -> None:
        try:
            with open(new := f"{batch_steps.TABLE}.new", "w", encoding="utf-8") as file:
                file.write(str(self._table))
            os.replace(new, batch_steps.TABLE)
        finally:
            os.close(self._lock)


def new_number() -> int:
    """Return the number of a new step; the first is 0."""
    with _Changing() as table:
        table.made += 1
        return table.made - 1


def take(number: int, wanted: StepShare, job: StepShare, waits: Callable[[], None]) -> StepShare:
    """Return a share that this process then holds.  `waits` is called once if none is free yet."""
    has_waited = False
    while True:
        if (table := _read()).room_for(wanted, job):
            with _Changing() as table:
                if share := table.room_for(wanted, job):
                    table.rows.append(([], os.getpid(), share))
                    table.newest = max(table.newest, number)
                    return share
        if not has_waited:
            waits()
            has_waited = True
        # Hundreds may wait, so those whose turn is far off look less often.
        time.sleep(min(_PAUSE_S * max(1, number - table.newest), _LONGEST_PAUSE_S))


def note_tasks(pids: list[int]) -> None:
    """Record the tasks of this process's step, so that they get the signals for steps."""
    with _Changing() as table:
        table.rows = [(pids if holder == os.getpid() else old, holder, share) for old, holder, share in table.rows]


def _read() -> Table:
    try:
        with open(batch_steps.TABLE, encoding="utf-8") as file:
            return Table(file.read(), _lives)
    except FileNotFoundError:
        return Table("", _lives)


def _lives(pid: int) -> bool:
    try:
        found = procfs.stat(pid)
    except OSError:
        return False
    return not found.ended or found.field(_THREADS) > 1  # a first thread may end before the others
