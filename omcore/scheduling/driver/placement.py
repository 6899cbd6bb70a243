"""Chooses the node on which a job starts, for `omview run --on best` and `omview best`."""

from __future__ import annotations

from random import Random

from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Seen
from omcore.decisions.start_nodes import places
from omcore.errors import Refused, UsageError
from omcore.jobs.job_settings import JobSettings
from omcore.language.job_settings import may_go
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.node_views import node_views
from omcore.scheduling.driver.seen_nodes import seen_node, seen_nodes
from omcore.types import JobWishes, NodeId, Place, replace
from omcore.users.forbidding_nodes import check_some_allow_pods

BEST = "best"
COUNTED_S = 6.0  # time until a new job shows in the load; until then the node that placed it adds it
MOST = 1000
NO_WISHES = JobWishes()


class Placement:
    """Ranks nodes for new jobs by the load board and by recent placements."""

    def __init__(self, context: Context, rng: Random, settings: JobSettings) -> None:
        self._context = context
        self._settings = settings
        self._rng = rng
        self._placed: list[tuple[float, int]] = []  # (when, node number)
        self._config = BalanceConfig()

    def handlers(self) -> Handlers:
        best = self.best
        return Handlers(
            front_ends={requests.AskBest: lambda _, request: requests.Places(best(request.mem_bytes, request.count))}
        )

    def best(self, mem_bytes: int = 0, count: int = 1) -> tuple[Place, ...]:
        """Return up to `count` nodes for a new job, best first."""
        if mem_bytes < 0 or not 1 <= count <= MOST:
            raise UsageError(f"The number of nodes must be from 1 to {MOST}.")
        name = self._context.cluster.name
        return tuple(
            Place(
                node=seen.number,
                name=name(seen.number),
                load=seen.load,
                age_s=seen.age_s,
                cores=seen.cores,
                speed=seen.speed,
                mem_free_bytes=seen.mem_free_bytes,
                pace=pace,
            )
            for seen, pace in self._ranked(mem_bytes)[:count]
        )

    def find(self, word: str, mem_bytes: int, wishes: JobWishes = NO_WISHES) -> NodeId:
        """Return the node to start a job on.  `word` is a name, "best", or "" (here if allowed, else the best).

        Raises `UsageError`, `Refused`, and `PeerUnreachable` for a lost node.
        """
        names = self._settings.names() if wishes.only or wishes.never else {}
        if word != BEST and (word or may_go(wishes, self._context.info.number, names)):
            found = self._context.cluster.find(word) if word else self._context.me
            if not may_go(wishes, self._context.cluster.number(found), names):
                raise UsageError(f"The job's placement rules exclude {word}.", "See its --only and --not.")
            self._context.refuse_lost(found)
            self._context.refuse_other_release(found)
            return found
        ranked = [one for one in self._ranked(mem_bytes) if may_go(wishes, one[0].number, names)]
        if not ranked:
            check_some_allow_pods(one for one in node_views(self._context) if may_go(wishes, one.number, names))
            room = f" with {mem_bytes >> 20} MiB to spare" if mem_bytes else ""
            raise Refused(
                f"No node{room} takes a job now.", "omview nodes says why; omview run without --on starts it here."
            )
        number = ranked[0][0].number
        self._placed.append((self._context.now(), number))
        return self._context.cluster.numbers[number]

    def _ranked(self, mem_bytes: int) -> list[tuple[Seen, float]]:
        now = self._context.now()
        self._placed = [(when, number) for when, number in self._placed if when > now - COUNTED_S]
        nodes = [self._here(), *seen_nodes(self._context)]
        for _, number in self._placed:
            nodes = [
                replace(seen, load=seen.load + 1 / seen.capacity) if seen.number == number else seen for seen in nodes
            ]
        return places(nodes, self._context.info.number, mem_bytes, self._config, self._rng)

    def _here(self) -> Seen:
        context = self._context
        why_not = (
            "it is drained" if context.settings.drain else "it forbids user namespaces" * context.info.forbids_pods
        )
        return seen_node(context.info.number, context.sample, 0.0, why_not)
