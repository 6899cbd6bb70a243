"""Keeps the lines of a foreground `omview run --each` from the nodes on which they would fail."""

from __future__ import annotations

import time
from collections import Counter

from omcore.errors import OmError
from omcore.language.job_settings import may_go
from omcore.language.task_lines import programs_of
from omcore.scheduling.failing_nodes import FailingNodes
from omcore.types import ClusterView, JobWishes, NodeState, RunSpec, replace
from omcore.users.forbidding_nodes import check_some_allow_pods


class EachNodes:
    """The nodes that a list may use, as they were at its start.  Raises `Refused` if none can run any job."""

    def __init__(self, view: ClusterView, spec: RunSpec) -> None:
        self._wishes = dict(zip(spec.wishes[::2], spec.wishes[1::2], strict=True))
        rules = JobWishes(only=self._rule("only", "any"), never=self._rule("not", "none"))
        numbers = {word: node.number for node in view.nodes for word in (node.name, str(node.number))}
        named = (node for node in view.nodes if spec.on == "best" or node.number == numbers.get(spec.on))
        check_some_allow_pods(node for node in named if may_go(rules, node.number, numbers))
        up = (node for node in view.nodes if node.state is NodeState.UP and spec.on == "best")
        up = (node for node in up if not node.info.forbids_pods)
        able = (node for node in up if (not node.info.settings.drain if node.me else node.can_guest))
        self._nodes = {node.name: node for node in able if may_go(rules, node.number, numbers)}
        self.failing = FailingNodes()
        self.running = Counter[str]()

    def _rule(self, name: str, default: str) -> str:
        return "" if self._wishes.get(name, default) == default else self._wishes[name]

    def place(self, spec: RunSpec, line: str, failed_on: str) -> tuple[RunSpec, int]:
        """Restrict a line to the nodes that suit it.  Also return their cores, or 0 if no node is left out."""
        now, names = time.monotonic(), set(self._nodes)
        if len(names) < 2:
            return spec, 0
        needs = self.failing.required((spec.cwd, spec.command[0], *programs_of(line)), names)
        if not (good := {name for name in names if not self.failing.lacks(name, needs, now)}):
            return spec, 0
        good = (good - self.failing.avoided(names, +self.running, now)) or good
        good = (good - {failed_on}) or good
        spec = replace(spec, programs=tuple(one for one in needs if one != spec.cwd))
        if good == names:
            return spec, 0
        never = filter(None, (self._rule("not", "none"), *(str(self._nodes[name].number) for name in names - good)))
        wishes = tuple(word for pair in (self._wishes | {"not": ",".join(never)}).items() for word in pair)
        return replace(spec, wishes=wishes), max(1, int(sum(self._nodes[name].sample.cores for name in good)))

    def started(self, node: str, spec: RunSpec) -> None:
        """Note that a line has started on this node."""
        self.running[node] += 1
        self.failing.started(node, (spec.cwd, *spec.programs))

    def ended(self, node: str, status: int | None, took_s: float) -> None:
        """Note the result of a line that has started on this node; None if that is not known."""
        self.running[node] -= 1
        if status is not None:
            self.failing.ended(node, status, took_s, time.monotonic())

    def refused(self, error: OmError) -> bool:
        """Note why a line has not started.  Return whether `place` knows a better try now."""
        if not (error.missing and error.node in self._nodes):
            return False
        self.failing.refused(error.node, error.missing, time.monotonic())
        return bool(self.failing.required((error.missing,), self._nodes))

    def __len__(self) -> int:
        """The number of nodes."""
        return len(self._nodes)
