"""Decides from the nodes' replies whether a lost job may be restarted.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from omcore.protocol.messages import Kept, Serial, Standing
from omcore.types import NodeId

Survey = Mapping[NodeId, Standing | None]
"""What each responding node knows about a job."""


class RestartObstacles(NamedTuple):
    """The obstacles to a restart; a user can override only the `silent` nodes."""

    later: Standing | None  # another node has become the job's home
    status: int | None  # the job has ended
    holder: NodeId | None
    silent: tuple[NodeId, ...]


def judge(survey: Survey, generation: int, must_answer: Iterable[NodeId]) -> RestartObstacles:
    """Return the obstacles to a restart by the home of this generation."""
    newest = latest(survey)
    return RestartObstacles(
        later=newest if newest and newest.generation > generation else None,
        status=newest.status if newest and newest.generation >= generation else None,
        holder=next((node for node, told in survey.items() if told and told.holds), None),
        silent=tuple(sorted(set(must_answer) - survey.keys())),
    )


def latest(survey: Survey) -> Standing | None:
    """Return the most up-to-date of the nodes' replies about a job."""
    return max(filter(None, survey.values()), key=lambda one: (one.generation, one.status is not None), default=None)


def keepers(survey: Survey) -> dict[Serial, dict[NodeId, Kept]]:
    """Return who keeps which checkpoint, the newest first."""
    found: dict[Serial, dict[NodeId, Kept]] = {}
    for node, told in survey.items():
        for kept in told.kept if told else ():
            found.setdefault(kept.serial, {})[node] = kept
    return dict(sorted(found.items(), reverse=True))
