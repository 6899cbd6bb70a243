"""The entries of a queue, indexed so that no question and no tick has to go through all that wait."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from itertools import count, islice
from typing import Literal, NamedTuple, Protocol

from omcore.jobs.registry import Queued
from omcore.types import JobId, TaskState

MOST_LISTED, MOST_LISTED_OF_ALL = 1000, 2500
"""How many entries of which nothing runs are in a view of the cluster: of one user, and of all together."""


class _Entry(Queued, Protocol):
    counts: Counter[TaskState]

    @property
    def workflow(self) -> str: ...


class _Noted(NamedTuple):
    turn: int  # in the order of submission
    phase: Literal["waiting", "running", "ended"]
    tasks: int  # that wait
    as_step: Counter[str] | None  # what it adds to the counts of its workflow


class Entries[E: _Entry](Mapping[JobId, E]):
    """The entries by id.  Call `update` after each change of an entry's counts."""

    def __init__(self) -> None:
        self._all: dict[JobId, E] = {}
        self._noted: dict[JobId, _Noted] = {}
        self._turns = count()
        self._named: defaultdict[str, dict[JobId, E]] = defaultdict(dict)
        self._waiting: defaultdict[int, dict[JobId, E]] = defaultdict(dict)  # by uid
        self._running: dict[JobId, E] = {}
        self.ended: dict[JobId, E] = {}
        self.unended = Counter[int]()  # by uid
        self.waiting_tasks = 0
        self._steps: dict[str, Counter[str]] = {}  # by workflow
        self.retired_steps: dict[str, Counter[str]] = {}

    def __getitem__(self, job: JobId) -> E:
        return self._all[job]

    def __iter__(self) -> Iterator[JobId]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._all)

    def add(self, entry: E) -> None:
        """Add a new entry."""
        self._all[entry.id] = self._named[entry.name][entry.id] = entry
        self._note(entry, next(self._turns))

    def update(self, entry: E) -> None:
        """Take note of an entry's counts, unless it has been removed."""
        if self._all.get(entry.id) is entry:
            self._note(entry, self._forget(entry, keep_place=True))

    def remove(self, job: JobId) -> None:
        """Remove an entry, if it is there."""
        if (entry := self._all.pop(job, None)) is not None:
            self._forget(entry, keep_place=False)
            del self._named[entry.name][job]
            if not self._named[entry.name]:
                del self._named[entry.name]

    def retire(self, entry: E) -> Counter[str]:
        """Remove an entry that still counts in its workflow, and return what it counts as."""
        self.remove(entry.id)
        if entry.workflow:
            self.retired_steps.setdefault(entry.workflow, Counter()).update(_as_step(entry))
        return _as_step(entry)

    def counts_of(self, workflow: str) -> Counter[str]:
        """Return how many "steps" a workflow has, and how many of their tasks are in each state."""
        return self._steps.get(workflow, Counter()) + self.retired_steps.get(workflow, Counter())

    def _note(self, entry: E, turn: int) -> None:
        as_step = _as_step(entry) if entry.workflow else None
        noted = self._noted[entry.id] = _Noted(turn, _phase(entry), entry.counts["waiting"], as_step)
        if as_step:
            self._steps.setdefault(entry.workflow, Counter()).update(as_step)
        self._group(entry, noted.phase)[entry.id] = entry
        self.unended[entry.uid] += noted.phase != "ended"
        self.waiting_tasks += noted.tasks

    def _forget(self, entry: E, keep_place: bool) -> int:
        noted = self._noted.pop(entry.id)
        if not (keep_place and noted.phase == _phase(entry)):
            del self._group(entry, noted.phase)[entry.id]
        self.unended[entry.uid] -= noted.phase != "ended"
        self.waiting_tasks -= noted.tasks
        if noted.as_step and (others := self._steps.pop(entry.workflow) - noted.as_step):
            self._steps[entry.workflow] = others
        return noted.turn

    def _group(self, entry: E, phase: str) -> dict[JobId, E]:
        return self._waiting[entry.uid] if phase == "waiting" else self._running if phase == "running" else self.ended

    def named(self, name: str) -> list[E]:
        """Return the entries with this name, ended ones too."""
        return list(self._named.get(name, {}).values())

    def _share(self) -> int:
        return min(MOST_LISTED, MOST_LISTED_OF_ALL // max(1, sum(map(bool, self._waiting.values()))))

    def listed(self) -> list[E]:
        """Return the entries for a view of the cluster, in the order of their submission."""
        share = self._share()
        waiting = (entry for own in self._waiting.values() for entry in islice(own.values(), share))
        found = (*self._running.values(), *self.ended.values(), *waiting)
        return sorted(found, key=lambda entry: self._noted[entry.id].turn)

    def unlisted(self) -> list[E]:
        """Return the entries that `listed` leaves out."""
        share = self._share()
        return [entry for own in self._waiting.values() for entry in islice(own.values(), share, None)]

    def count_unlisted(self) -> int:
        """Return how many entries `listed` leaves out."""
        share = self._share()
        return sum(max(0, len(own) - share) for own in self._waiting.values())


def _as_step(entry: _Entry) -> Counter[str]:
    return Counter({"steps": 1, **{str(state): count for state, count in entry.counts.items()}})


def _phase(entry: _Entry) -> Literal["waiting", "running", "ended"]:
    return "ended" if entry.ended else "running" if entry.counts["running"] else "waiting"
