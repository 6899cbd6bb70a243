"""The entries of a queue, indexed so that no question and no tick has to go through all that wait."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from itertools import count, islice
from typing import TYPE_CHECKING, Literal, NamedTuple

from omcore.types import JobId

if TYPE_CHECKING:
    from omcore.scheduling.queue.queued import Queued

MOST_LISTED, MOST_LISTED_OF_ALL = 1000, 2500
"""How many entries of which nothing runs are in a view of the cluster: of one user, and of all together."""


class _Noted(NamedTuple):
    turn: int  # in the order of submission
    phase: Literal["waiting", "running", "ended"]
    tasks: int  # that wait


class Entries(Mapping[JobId, "Queued"]):
    """The entries by id.  Call `update` after each change of an entry's counts."""

    def __init__(self) -> None:
        self._all: dict[JobId, Queued] = {}
        self._noted: dict[JobId, _Noted] = {}
        self._turns = count()
        self._named: defaultdict[str, dict[JobId, Queued]] = defaultdict(dict)
        self._waiting: defaultdict[int, dict[JobId, Queued]] = defaultdict(dict)  # by uid
        self._running: dict[JobId, Queued] = {}
        self.ended: dict[JobId, Queued] = {}
        self.unended = Counter[int]()  # by uid
        self.waiting_tasks = 0

    def __getitem__(self, job: JobId) -> Queued:
        return self._all[job]

    def __iter__(self) -> Iterator[JobId]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._all)

    def add(self, entry: Queued) -> None:
        """Add a new entry."""
        self._all[entry.settings.id] = self._named[entry.name][entry.settings.id] = entry
        self._note(entry, next(self._turns))

    def update(self, entry: Queued) -> None:
        """Take note of an entry's counts, unless it has been removed."""
        if self._all.get(entry.settings.id) is entry:
            self._note(entry, self._forget(entry, keep_place=True))

    def remove(self, job: JobId) -> None:
        """Remove an entry, if it is there."""
        if (entry := self._all.pop(job, None)) is not None:
            self._forget(entry, keep_place=False)
            del self._named[entry.name][job]
            if not self._named[entry.name]:
                del self._named[entry.name]

    def _note(self, entry: Queued, turn: int) -> None:
        noted = self._noted[entry.settings.id] = _Noted(turn, _phase(entry), entry.counts["waiting"])
        self._group(entry, noted.phase)[entry.settings.id] = entry
        self.unended[entry.uid] += noted.phase != "ended"
        self.waiting_tasks += noted.tasks

    def _forget(self, entry: Queued, keep_place: bool) -> int:
        noted = self._noted.pop(entry.settings.id)
        if not (keep_place and noted.phase == _phase(entry)):
            del self._group(entry, noted.phase)[entry.settings.id]
        self.unended[entry.uid] -= noted.phase != "ended"
        self.waiting_tasks -= noted.tasks
        return noted.turn

    def _group(self, entry: Queued, phase: str) -> dict[JobId, Queued]:
        return self._waiting[entry.uid] if phase == "waiting" else self._running if phase == "running" else self.ended

    def named(self, name: str) -> list[Queued]:
        """Return the entries with this name, ended ones too."""
        return list(self._named.get(name, {}).values())

    def _share(self) -> int:
        return min(MOST_LISTED, MOST_LISTED_OF_ALL // max(1, sum(map(bool, self._waiting.values()))))

    def listed(self) -> list[Queued]:
        """Return the entries for a view of the cluster, in the order of their submission."""
        share = self._share()
        waiting = (entry for own in self._waiting.values() for entry in islice(own.values(), share))
        found = (*self._running.values(), *self.ended.values(), *waiting)
        return sorted(found, key=lambda entry: self._noted[entry.settings.id].turn)

    def unlisted(self) -> list[Queued]:
        """Return the entries that `listed` leaves out."""
        share = self._share()
        return [entry for own in self._waiting.values() for entry in islice(own.values(), share, None)]

    def count_unlisted(self) -> int:
        """Return how many entries `listed` leaves out."""
        share = self._share()
        return sum(max(0, len(own) - share) for own in self._waiting.values())


def _phase(entry: Queued) -> Literal["waiting", "running", "ended"]:
    return "ended" if entry.ended else "running" if entry.counts["running"] else "waiting"
