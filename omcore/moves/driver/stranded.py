"""Moves a job that has stopped at a CPU instruction which its node lacks to a node that has it.  Runs at the home."""

from __future__ import annotations

from omcore.errors import OmError
from omcore.host.processor.features import in_words
from omcore.host.processor.kind import kind_of
from omcore.host.processor.past_processors import History, history_of
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.moves.driver.migrate import Migrator
from omcore.protocol import requests
from omcore.protocol.messages import Stranded
from omcore.runtime.node_views import node_views
from omcore.types import BY_PROCESSOR, JobId, NodeId, NodeState

FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 30.0
_FORGOTTEN_S = 5.0  # the runner repeats itself every second while the job waits
_TRIED = 3  # nodes in one attempt


class Wait:
    """The home's attempts to move one job that has stopped at an unsupported CPU instruction."""

    def __init__(self) -> None:
        self.heard = self.next_try = self.pause_s = 0.0
        self.moving = False
        self.failed: list[NodeId] = []  # the longest ago first
        self.note = ""


class StrandedJobs:
    """Finds another node for each job that was held, instead of dying of SIGILL, at an unsupported CPU instruction."""

    def __init__(self, jobs: Jobs, migrator: Migrator) -> None:
        self._jobs, self._context, self._migrator = jobs, jobs.context, migrator
        self._waits: dict[JobId, Wait] = {}

    def heard(self, home: HomeJob, sender: NodeId, message: Stranded) -> None:
        """Move a job whose runner reports an unsupported CPU instruction, unless an attempt has just failed."""
        history = history_of(message.history)
        if history is None or not history.waits_at or sender != home.runner or home.end is not None:
            return
        wait = self._waits.setdefault(home.id, Wait())
        wait.heard = self._context.now()
        if not (wait.moving or home.moving) and wait.heard >= wait.next_try:
            wait.moving = True
            self._context.spawn(self._rescue(home, history, wait))

    def tick(self, now: float) -> None:
        """Forget the jobs that are no longer stopped at an unsupported CPU instruction."""
        for job, wait in list(self._waits.items()):
            if not wait.moving and now - wait.heard > _FORGOTTEN_S:
                del self._waits[job]
                if (home := self._jobs.homes.get(job)) and home.note == wait.note:
                    home.note = ""

    async def _rescue(self, home: HomeJob, history: History, wait: Wait) -> None:
        name, source = self._context.cluster.name, home.runner
        lacks, obstacles = f"an instruction that {name(source)} lacks", []
        try:
            for node in self._able(history, wait)[:_TRIED]:
                try:
                    result = await self._migrator.migrate(requests.Migrate(home.id, node), BY_PROCESSOR)
                except OmError as error:
                    if home.runner != source or home.end is not None:
                        return
                    obstacles.append(f"{error.text} {error.hint}".strip())
                    wait.failed = [*(one for one in wait.failed if one != node), node]
                else:
                    del self._waits[home.id]
                    self._say(home, f"it needed {lacks}, and went to {name(node)}")
                    for loss in result.losses:
                        self._notify(home, f"it had to go to {name(node)} for {lacks}. {loss}.")
                    return
        finally:
            wait.moving, wait.heard = False, self._context.now()
            wait.pause_s = min(LONGEST_PAUSE_S, 2 * wait.pause_s or FIRST_PAUSE_S)
            wait.next_try = wait.heard + wait.pause_s
        nobody = f"It resumes when a node with {in_words(history.lacking(history.last))} is up."
        told, wait.note = wait.note, f"it waits for {lacks}. {obstacles[0] if obstacles else nobody}"
        self._say(home, wait.note)
        if not told:
            self._notify(home, wait.note)

    def _notify(self, home: HomeJob, text: str) -> None:
        self._jobs.ancestry(home)[-1].terminal.tell(requests.Notice(f"{home.meta.name}: {text}"))

    def _able(self, history: History, wait: Wait) -> list[NodeId]:
        """Return the nodes with the instruction: home first, then the least busy, and those that refused last."""
        views = [view for view in node_views(self._context) if view.state is not NodeState.LOST]
        turns = {node: turn for turn, node in enumerate(wait.failed)}
        views.sort(key=lambda view: (turns.get(view.id, -1), not view.me, view.sample.load))
        return [view.id for view in views if (kind := kind_of(view.info.processor)) and history.rescued_by(kind)]

    def _say(self, home: HomeJob, note: str) -> None:
        if home.end is None:
            home.note = note
            self._context.changed()
