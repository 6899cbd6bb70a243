"""Learns on which nodes the tasks of one list fail.  Such a node is soon free again, and would get them all.  Pure.

A node that lacks a program refuses the task before anything has run, so that task can start elsewhere.  A task that has
run and failed may have had effects.  It stays failed, and only counts against its node.  Nodes are known by name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable

import msgspec

LOOK_AGAIN_S = 60.0  # the program may have been installed meanwhile
FIRST_PAUSE_S, PAUSE_GROWTH = 60.0, 4.0  # each further trial of a failing node may cost a task
QUICK_S = 30.0
STRIKES, STRIKES_AFTER_SUCCESS = 3, 10
_NOT_FOUND = (126, 127)
_MOST_PROGRAMS, _MOST_NAMED = 1024, 4


class _Record(msgspec.Struct):
    has_succeeded: bool = False
    strikes: int = 0  # quick failures since its last success
    failing: bool = False
    paused_until: float = 0.0
    pause_s: float = FIRST_PAUSE_S


class FailingNodes:
    """What one list has learnt about the nodes."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = defaultdict(_Record)
        self._lacking: dict[str, dict[str, float]] = {}  # by program and node: when to look again
        self._found: dict[str, set[str]] = {}
        self._longest_s = 0.0  # of the tasks that have succeeded

    def __bool__(self) -> bool:
        """Whether anything speaks against any node."""
        return bool(self._lacking or self._failing())

    def refused(self, node: str, program: str, now: float) -> None:
        """Note that a task has not started, because the node lacks this program."""
        self._lacking.setdefault(program, {})[node] = now + LOOK_AGAIN_S
        self._found.get(program, set()).discard(node)
        if len(self._lacking) > _MOST_PROGRAMS:
            del self._lacking[next(iter(self._lacking))]

    def started(self, node: str, programs: Iterable[str]) -> None:
        """Note that the node has these programs."""
        for program in programs:
            self._lacking.get(program, {}).pop(node, None)
            self._found.setdefault(program, set()).add(node)
            if len(self._found) > _MOST_PROGRAMS:
                del self._found[next(iter(self._found))]

    def ended(self, node: str, status: int, took_s: float, now: float) -> None:
        """Note the result of a task that has run."""
        record = self._records[node]
        if not status:
            self._records[node], self._longest_s = _Record(has_succeeded=True), max(self._longest_s, took_s)
        elif took_s < max(QUICK_S, self._longest_s / 2):
            record.strikes += 1
            most = STRIKES_AFTER_SUCCESS if record.has_succeeded else 1 if status in _NOT_FOUND else STRIKES
            if record.strikes >= most and now >= record.paused_until:
                record.pause_s *= PAUSE_GROWTH if record.failing else 1
                record.failing, record.paused_until = True, now + record.pause_s

    def try_again(self, now: float) -> None:
        """Look for all programs again, since that costs no task.  Failing nodes get theirs last."""
        self._lacking.clear()
        self._found.clear()
        for record in self._records.values():
            record.paused_until, record.pause_s = (now + FIRST_PAUSE_S) * record.failing, FIRST_PAUSE_S

    def required(self, programs: Iterable[str], nodes: Collection[str]) -> tuple[str, ...]:
        """Leave out the programs that all `nodes` lack.  The task then runs anywhere, and fails or finds them."""
        return tuple(
            one
            for one in programs
            if one not in self._lacking or self._found.get(one) or not self._lacking[one].keys() >= set(nodes)
        )

    def lacks(self, node: str, programs: Iterable[str], now: float) -> str:
        """Return the first of these programs that the node is known to lack, or ""."""
        return next((one for one in programs if self._lacking.get(one, {}).get(node, now) > now), "")

    def avoided(self, nodes: Collection[str], busy: Collection[str], now: float) -> set[str]:
        """Return those of `nodes` that should get no task, because others do better.  `busy`: those that run one."""
        failing = self._failing().intersection(nodes)
        if not any(one in busy or self._records[one].has_succeeded for one in nodes if one not in failing):
            return set()
        return {one for one in failing if now < self._records[one].paused_until or one in busy}

    def remark(self) -> str:
        """Say which nodes fail where others succeed; "" if none does."""
        lacking = [(program, nodes) for program, nodes in self._lacking.items() if nodes and self._found.get(program)]
        said = [f"{program} was not found on {_listed(nodes)}" for program, nodes in lacking[:2]]
        good = [node for node, record in self._records.items() if record.has_succeeded and not record.failing]
        if good and (failing := self._failing()):
            said.append(f"tasks failed on {_listed(failing)}, but succeeded on {_listed(good)}")
        return "; ".join(said)

    def _failing(self) -> set[str]:
        return {node for node, record in self._records.items() if record.failing}


def _listed(nodes: Iterable[str]) -> str:
    *first, last = sorted(nodes)
    if len(first) >= _MOST_NAMED:
        first, last = first[: _MOST_NAMED - 1], f"{len(first) + 2 - _MOST_NAMED} more"
    return f"{', '.join(first)} and {last}" if first else last
