"""The rows of the process screen: filtered, sorted, with tags and a cursor that stays on its process.  Pure.

Only keys, the wheel and `follow` scroll.  When a new order would take the chosen process out of the window, its row is
pinned to the window's edge: the busiest stay on the screen, and the next key still acts on what the user chose.

An ordinary update takes time in proportion to the processes that changed.  Sorting and grouping visit all of them.
"""

from __future__ import annotations

from collections.abc import Iterable

from omcore.language.fields import PROCESSES, Seen
from omcore.types import ClusterView, JobId, JobState, JobView, ProcKey, ProcView, replace
from omview.model import process_rows as procs
from omview.model.adoptable import Adoptable
from omview.model.cluster import live_job, live_jobs, since
from omview.model.parts import parents, part_behind, whole_jobs
from omview.model.process_rows import EXAMPLES, Filter, ProcBook
from omview.model.system_processes import is_hidden
from omview.model.tags import Tags

REORDER_S = 2.0  # rows that jump every second cannot be read
HOLD_S = 3.0  # after the cursor was moved
SETTLE_S = 3.0  # the first list knows no CPU yet: it is ordered each second, and the cursor stays on top
FOLLOW_S = 4.0  # how long the cursor waits for its job to turn up on the node it went to
MANY = 10_000  # the interval between sorts grows by one second per this many processes


class ProcList:
    """The state of the process table. Call `update` after setting `stale` or changing `book`."""

    def __init__(self) -> None:
        self.book = ProcBook()
        self.only: int | None = None  # a node number; None: all nodes
        self.order, self.reversed, self.as_tree, self.by_program, self.jobs_only = "cpu", False, False, False, False
        self.by_user = False  # the rows of `by_program` are users
        self.machinery = False  # omview's own processes and the kernel's are listed
        self.adoptable = Adoptable()
        self.pinned: tuple[ProcKey, str] | None = None  # the row that is out of order, and an arrow to its place
        self.seeking = False  # scroll to the cursor once
        self.has_gpus = False
        self.filter = Filter(PROCESSES, EXAMPLES)
        self.stale = True  # the user changed the view, so sort immediately
        self.total = self.hits = 0  # processes before filtering; matches in find mode
        self.asked_at = self.moved_at = 0.0
        self.touched = False  # whether anybody pressed a key here yet
        self.key: ProcKey | None = None  # the row under the cursor
        self.top, self.line = 0, 0  # the first visible row; the cursor's offset from it
        self.room = 1  # number of visible rows
        self.tagged: Tags[ProcKey, Seen] = Tags()
        self.followed: Seen | None = None
        self._seen: dict[ProcKey, Seen] = {}  # what the filter lets through
        self._programs: dict[ProcKey, tuple[Seen, tuple[Seen, ...]]] = {}
        self._keys: list[ProcKey] = []  # the rows
        self._branches: dict[ProcKey, str] = {}
        self._at, self._gone_at, self._ordered_at = 0, 0.0, 0.0
        self._held: Seen | None = None  # the selected process; kept while its job is between two nodes
        self._due = False  # something has changed since the last sort
        self._view: ClusterView | None = None
        self._how: object = None
        self._jobs: dict[JobId, JobView] = {}
        self._extras: dict[ProcKey, ProcView] = {}  # rows of jobs that have no process here

    # ---- rows

    def __len__(self) -> int:
        return len(self._keys)

    def rows(self, first: int = 0, count: int | None = None) -> list[tuple[Seen, str]]:
        """Return some or all rows, each with the text before its command: a branch of the tree, or a count."""
        keys = self._keys[first:] if count is None else self._keys[first : first + count]
        return [(self._row(key), self._before(key)) for key in keys]

    def _row(self, key: ProcKey) -> Seen:
        return self._programs[key][0] if key in self._programs else self._seen[key]

    def _before(self, key: ProcKey) -> str:
        return f"{len(self._programs[key][1]):>4} × " if key in self._programs else self._branches.get(key, "")

    def members(self, key: ProcKey | None) -> tuple[Seen, ...]:
        """Return the processes of a program's row; none for the row of a process."""
        return self._programs[key][1] if key in self._programs else ()

    def show_node(self, number: int | None) -> None:
        """Switch to one node's processes, or all nodes' for None, and discard the known processes."""
        self.only, self.stale = number, True
        self.book.clear()

    def update(self, view: ClusterView, now: float) -> None:
        """Apply pending changes to the rows. Sort again if that is due and the cursor has not moved recently."""
        changed, came, left = self._apply_changes(view)
        self._due = self._due or changed
        settling = since(self.asked_at, now) < SETTLE_S
        pace = max(REORDER_S, len(self._seen) / MANY)
        rest = since(self.moved_at, now) < HOLD_S or (since(self._ordered_at, now) < pace and not settling)
        before, few = self.index(), len(self._seen) < 2 * MANY
        if self.stale or (self._due and not rest):
            self._arrange(procs.sort(self._grouped(), self.order, self.reversed))
            self._ordered_at, self.stale, self._due, self.pinned = now, False, False, None
        elif changed and few and (self._programs or (self.as_tree and (came or left))):
            self._arrange(procs.keep_order(self._grouped(), self._keys))
        elif (came or left) and not self._programs:
            self._keys = [*(key for key in self._keys if not left or key in self._seen), *came]
        if changed:
            finds = self.filter.finds
            self.hits = sum(map(finds, self._seen.values())) if finds else 0
        if settling and not self.touched and self.moved_at == 0.0:
            self.key, self._held, self.line, before = None, None, 0, 0
        self._find_cursor(before, view, now)

    @property
    def hides_machinery(self) -> bool:
        """Whether omview's processes and kernel threads are hidden. A filter always searches them too."""
        return not self.machinery and self.filter.test is None

    @property
    def left_out(self) -> int:
        """How many processes have no row."""
        return self.total - len(self._seen)

    def to_top(self, *, cursor: bool) -> None:
        """Sort again and scroll to the top. With `cursor`, select the first row unless following a process."""
        self.top, self._at, self.stale = 0, 0, True
        if cursor and self.followed is None:
            self.key, self._held, self._gone_at = None, None, 0.0

    def _apply_changes(self, view: ClusterView) -> tuple[bool, list[ProcKey], bool]:
        """Apply pending changes. Return whether there were any, the new rows, and whether any rows were removed."""
        touched, followed = self.book.touched(), self.followed.proc.key if self.followed else None
        names = tuple((node.number, node.name) for node in view.nodes)
        how = (self.filter.hides, self.jobs_only, self.by_program, self.only, followed, names, self.hides_machinery)
        if touched == set() and view is self._view and how == self._how:
            return False, [], False
        known, jobs = self.book.procs, {job.id: job for job in view.jobs}
        extras = {proc.key: proc for proc in procs.without_process(view, self.only)}
        if touched is None or how != self._how or self.jobs_only:
            old, self._seen = self._seen, self._see([*known.values(), *extras.values()], view)
            came, left = [key for key in self._seen if key not in old], True
        else:
            others = {id_ for id_ in jobs.keys() | self._jobs.keys() if jobs.get(id_) != self._jobs.get(id_)}
            touched = touched | extras.keys() | self._extras.keys()
            if others:
                touched.update(key for key, proc in known.items() if proc.job in others)
            found = self._see([proc for key in touched if (proc := known.get(key) or extras.get(key))], view)
            came = [key for key in found if key not in self._seen]
            gone = [key for key in touched if key not in found and key in self._seen]
            for key in gone:
                del self._seen[key]
            self._seen.update(found)
            left = bool(gone)
        self._view, self._how, self._jobs, self._extras = view, how, jobs, extras
        self.total = len(known) + len(extras)
        self.has_gpus = any(node.gpu for node in view.nodes if self.only in (None, node.number))
        self.tagged.renew(self._seen, known)
        return True, came, left

    def _see(self, some: Iterable[ProcView], view: ClusterView) -> dict[ProcKey, Seen]:
        more: dict[ProcKey, int] = {}
        if self.jobs_only:  # parts keep their own rows, so a group would count them twice
            whole = whole_jobs(some, view, parts=self.only is None and not self.by_program)
            some, more = (proc for proc, _ in whole), {proc.key: count for proc, count in whole}
        elif self.hides_machinery:
            some = (proc for proc in some if not is_hidden(proc))
        found = procs.see(some, view, self.filter.hides, self.jobs_only)
        if more:
            found = [replace(seen, more=more[seen.proc.key]) for seen in found]
        if self.followed is not None and (proc := self.book.procs.get(self.followed.proc.key)) is not None:
            found = procs.see([proc], view, None) + found  # no filter hides it
        return {seen.proc.key: seen for seen in found}

    def _grouped(self) -> list[Seen]:
        self._programs = procs.grouped(self._seen.values(), self.by_user) if self.by_program else {}
        return [whole for whole, _ in self._programs.values()] if self.by_program else list(self._seen.values())

    def _arrange(self, ordered: list[Seen]) -> None:
        rows = (
            procs.tree(ordered, parents(self.book.procs.values())) if self.as_tree else [(seen, "") for seen in ordered]
        )
        self._keys = [seen.proc.key for seen, _ in rows]
        self._branches = {seen.proc.key: branch for seen, branch in rows if branch}

    # ---- cursor

    def index(self) -> int:
        """Return the index of the selected row, or its last position if the row is gone."""
        if self._at < len(self._keys) and self._keys[self._at] == self.key:
            return self._at
        if self.key in self._programs or self.key in self._seen:
            self._at = next((place for place, key in enumerate(self._keys) if key == self.key), self._at)
        return max(0, min(self._at, len(self._keys) - 1))

    def current(self) -> Seen | None:
        """Return the process under the cursor; a job between two nodes stays current."""
        if self._keys and self._keys[self.index()] == self.key:
            return self._row(self.key)
        return self._held if self._gone_at else None

    def move(self, lines: int, now: float) -> None:
        """Move the cursor by this many rows; the list scrolls along as far as it can."""
        if self._keys:
            self._at = max(0, min(len(self._keys) - 1, self.index() + lines))
            self.key, self.touched = self._keys[self._at], True
            self.line = max(0, min(self.room - 1, self._at - self.top))
            self.top, self.moved_at = self._at - self.line, now

    def go_to(self, key: ProcKey, now: float) -> None:
        """Move the cursor to this row, if it exists."""
        self.move(
            next((place for place, each in enumerate(self._keys) if each == key), self.index()) - self.index(), now
        )

    def find(self, start: int, now: float) -> None:
        """Move the cursor to the next row that matches the filter, wrapping around."""
        if self.filter.test is not None and self._keys:
            place = procs.next_hit([self._row(key) for key in self._keys], self.filter.test, start)
            if place is not None:
                self.move(place - self.index(), now)

    def fit(self, room: int) -> None:
        """Set the number of visible rows, and keep the cursor among them by scrolling, moving it or pinning its row."""
        self.room, index = room, self.index()
        self.top = max(0, min(self.top, len(self._keys) - room))
        edge = max(self.top, min(index, self.top + room - 1))
        there = bool(self._keys) and self._keys[index] == self.key
        if edge != index and there:
            if self.seeking or self.followed is not None:
                self.top += index - edge
            elif not self.touched:
                self.key = self._keys[self.top + min(self.line, room - 1)]
            else:
                self._keys.insert(edge, self._keys.pop(index))
                self.pinned = self._keys[edge], "↓" if index > edge else "↑"
        self.seeking = self.seeking and not there
        self.line = max(0, min(room - 1, self.index() - self.top))

    def _find_cursor(self, before: int, view: ClusterView, now: float) -> None:
        if not self._keys or self._keys[self.index()] != self.key:
            successor = self._successor(view, now)
            self.key = successor or (self._keys[max(0, min(before, len(self._keys) - 1))] if self._keys else self.key)
        if self._keys and self._keys[self.index()] == self.key:
            self._held, self._gone_at = self._row(self.key), 0.0

        elif self._gone_at == 0.0:
            self._held = None

    def _successor(self, view: ClusterView, now: float) -> ProcKey | None:
        """Return the row that replaces the selected process after it has moved, with its job or as a part."""
        if self._held is None or self._held.job is None or self.key is None:
            return None
        proc, remains = self._held.proc, self.book.procs.get(self.key)
        known = part_behind(remains) if remains else self._held.job.id
        job = live_job(view, known)
        left = job is not None and (bool(remains) or job.node != proc.key.node or job.state is JobState.MOVING)
        if job is None or not (left or proc.root):
            return None  # one of many processes of a job that stays: its neighbour will do
        root = next((key for key, each in self._seen.items() if each.proc.job == job.id and each.proc.root), None)
        if root is not None or not left:
            self.stale = True  # new rows are appended unsorted
            return root
        self._gone_at = self._gone_at or now
        self._held = replace(self._held, job=job)
        return self.key if now - self._gone_at < FOLLOW_S else None

    # ---- following a process

    def follow(self) -> None:
        """Keep the process under the cursor visible whatever the filter says, or stop doing so."""
        self.followed = None if self.followed is not None else self.current()

    def whereabouts(self, view: ClusterView) -> int | None:
        """Return the node where the followed process is now; None if it has ended."""
        if self.followed is None:
            return None
        proc, known = self.followed.proc, self.followed.job
        if proc.key in self.book.procs or not self.book.asked or proc.key.node in self.book.missing:
            return proc.key.node
        job = next((job for job in live_jobs(view) if known is not None and job.id == known.id), None)
        return job.node if job is not None and (proc.root or job.node != proc.key.node) else None

    # ---- tags

    def subjects(self) -> list[Seen]:
        """Return the processes that a command acts on: the tagged ones, else those of the program under the cursor."""
        return list(self.tagged.values()) or list(self.members(self.key))

    def is_tagged(self, key: ProcKey) -> bool:
        """Return True if a row is tagged. A grouped row counts as tagged if all its processes are."""
        if not self.tagged or key not in self._programs:
            return key in self.tagged
        return all(seen.proc.key in self.tagged for seen in self._programs[key][1])

    def _processes_of(self, keys: Iterable[ProcKey]) -> dict[ProcKey, Seen]:
        """Return the processes that these rows represent, expanding grouped rows."""
        rows = (self._programs[key][1] if key in self._programs else (self._seen[key],) for key in keys)
        return {seen.proc.key: seen for some in rows for seen in some}

    def tag(self) -> None:
        """Tag the row under the cursor, or remove its tags."""
        if self.key is not None and self._keys and self._keys[self.index()] == self.key:
            self.tagged.turn(self._processes_of([self.key]), self.key)

    def tag_all(self) -> None:
        """Tag all rows that match the filter; untag them if all are tagged."""
        self.tagged.turn_all(self._processes_of(self._keys))

    def tag_range(self) -> None:
        """Tag the rows from the one tagged last to that of the cursor."""
        self.tagged.update(self._processes_of(self.tagged.up_to(self._keys, self.index())))
