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
    """The nodes that a list could use at its start, and those that have got a line since.

    Raises `Refused` if none can run any job.
    """

    def __init__(self, view: ClusterView, spec: RunSpec) -> None:
        self._wishes = dict(zip(spec.wishes[::2], spec.wishes[1::2], strict=True))
        rules = JobWishes(only=self._rule("only", "any"), never=self._rule("not", "none"))
        numbers = {word: node.number for node in view.nodes for word in (node.name, str(node.number))}
        named = (node for node in view.nodes if spec.on == "best" or node.number == numbers.get(spec.on))
        check_some_allow_pods(node for node in named if may_go(rules, node.number, numbers))
        self.has_choice = spec.on == "best"
        up = (node for node in view.nodes if node.state is NodeState.UP and self.has_choice)
        up = (node for node in up if not node.info.forbids_pods)
        able = (node for node in up if (not node.info.settings.drain if node.me else node.can_guest))
        self._nodes = {node.name: node for node in able if may_go(rules, node.number, numbers)}
        self.newcomers: set[str] = set()
        """Nodes that have got a line, and of which only the name is known."""
        self.failing = FailingNodes()
        self.running = Counter[str]()

    def add_newcomers(self, view: ClusterView) -> None:
        """Look up the newcomers, so that lines can be kept from them too."""
        self._nodes |= {node.name: node for node in view.nodes if node.name in self.newcomers}
        self.newcomers.clear()

    def _note(self, node: str) -> None:
        if self.has_choice and node not in self._nodes:
            self.newcomers.add(node)

    def _rule(self, name: str, default: str) -> str:
        return "" if self._wishes.get(name, default) == default else self._wishes[name]

    def place(self, spec: RunSpec, line: str, failed_on: str) -> tuple[RunSpec, int]:
        """Restrict a line to the nodes that suit it.  Also return their cores, or 0 if no node is left out."""
        now, names = time.monotonic(), set(self._nodes)
        needs = self.failing.required((spec.cwd, spec.command[0], *programs_of(line)), names)
        good = {name for name in names if not self.failing.lacks(name, needs, now)}
        if names and not good:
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
        self._note(node)
        self.running[node] += 1
        self.failing.started(node, (spec.cwd, *spec.programs))

    def ended(self, node: str, status: int | None, took_s: float) -> None:
        """Note the result of a line that has started on this node; None if that is not known."""
        self.running[node] -= 1
        if status is not None:
            self.failing.ended(node, status, took_s, time.monotonic())

    def refused(self, error: OmError) -> bool:
        """Note why a line has not started.  Return whether `place` knows a better try now."""
        if not (error.missing and error.node):
            return False
        self._note(error.node)
        self.failing.refused(error.node, error.missing, time.monotonic())
        return bool(self.failing.required((error.missing,), {*self._nodes, *self.newcomers}))

    def __len__(self) -> int:
        """The number of nodes."""
        return len(self._nodes) + len(self.newcomers)
