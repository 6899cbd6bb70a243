"""Chooses which waiting task of a queue entry starts on a node that has room."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from omcore.errors import Refused
from omcore.language.task_lines import programs_of
from omcore.scheduling.failing_nodes import FailingNodes
from omcore.scheduling.queue.store import Settings
from omcore.types import TaskView

LOOKED_AT = 32  # of the waiting tasks
ELSEWHERE_S = 20.0  # how long a task waits for another node than that on which it has failed


class TaskChoice:
    """Keeps tasks from the nodes on which they would fail.  `nodes` are the names of those that the entry may use."""

    def __init__(self) -> None:
        self.failing = FailingNodes()
        self._passed_over: dict[int, float] = {}

    def programs(self, settings: Settings, task: TaskView, nodes: Collection[str]) -> tuple[str, ...]:
        """Return the programs without which a node must refuse the task."""
        if settings.number:  # its tasks are no lines of a shell
            return ()
        named = (settings.shell_command[0], *programs_of(task.command)) if settings.is_list else settings.command[:1]
        return self.failing.required(named, nodes)

    def choose(
        self,
        settings: Settings,
        waiting: Sequence[TaskView],
        node: str,
        nodes: Collection[str],
        busy: Collection[str],
        now: float,
    ) -> TaskView:
        """Return the first task that suits the node.  Raises `Refused` with the reason if none does."""
        avoided, why = self.failing.avoided(nodes, busy, now), ""
        for task in waiting[: 1 if settings.at_once == 1 else None]:  # one at a time means in their order
            programs = self.programs(settings, task, nodes)
            others = (one for one in nodes if one != node and one not in avoided)
            has_another = any(not self.failing.lacks(one, programs, now) for one in others)
            if missing := self.failing.lacks(node, programs, now):
                why = f"{missing} was not found"
            elif has_another and node in avoided:
                why = "its last tasks have failed there"
            elif has_another and task.status and task.node == node and self._may_wait(task, now):
                why = f"task {task.number} has failed there"
            else:
                self._passed_over.pop(task.number, None)
                return task
        raise Refused(why)

    def _may_wait(self, task: TaskView, now: float) -> bool:
        return now - self._passed_over.setdefault(task.number, now) < ELSEWHERE_S
