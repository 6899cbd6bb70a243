"""Applies jobs' placement rules: the home enforces them, and sends each runner what its balancer needs.

Those messages can be lost or late, so nothing relies on them: the home refuses any move that breaks a rule.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Container, Sequence

from omcore.common import file_server
from omcore.errors import PodError, Refused, UsageError
from omcore.jobs.checkpoint_options import later_checkpoints
from omcore.jobs.home.doubts import lasting
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.language.job_settings import changed, checkpoint_setting, may_go, numbers
from omcore.protocol.messages import Wished
from omcore.types import JobId, JobWishes, NodeId, replace

HOUR_S = 3600.0
AGAIN_S = 10.0  # interval at which settings are resent to a job's runner
MOVES_KEPT = 1000


class JobSettings:
    """The settings of the jobs whose home is here."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._told: dict[JobId, float] = {}

    def names(self) -> dict[str, int]:
        """Map the names that rules may use for nodes (unique names and aliases, and numbers) to node numbers."""
        cluster = self._context.cluster
        called = {number: cluster.infos[key].name for number, key in cluster.numbers.items() if key in cluster.infos}
        count = Counter(called.values())
        found = {f"{name}({number})" if count[name] > 1 else name: number for number, name in called.items()}
        aliases = [(alias, info.number) for info in cluster.infos.values() for alias in info.settings.aliases]
        count.update(alias for alias, _ in aliases)
        found |= {alias: number for alias, number in aliases if count[alias] == 1}
        return found | {str(number): number for number in cluster.numbers}

    def wishes(self, words: Sequence[str]) -> JobWishes:
        """Parse the settings of a job that is about to start."""
        return changed(JobWishes(), words, self.names()) if words else JobWishes()

    def set(self, job: JobId, words: Sequence[str]) -> str:
        """Change a job's settings and return a message for the user.  This never moves the job."""
        home = self._jobs.home_of(job)
        if home.end is not None and not home.suspended:
            raise UsageError(f"{home.meta.name} has ended.")
        every_s, words = checkpoint_setting(words)
        policy = home.meta.checkpoints if every_s is None else later_checkpoints(self._jobs, home, every_s)
        words = words if every_s is None or "together" in words[::2] else (*words, "together", "on")
        wishes = changed(home.meta.wishes, words, self.names())
        meta = replace(home.meta, wishes=wishes, checkpoints=policy)
        try:
            self._jobs.homes_store.save(meta)
        except OSError as error:
            raise PodError(f"The setting cannot be saved: {error.strerror}.", file_server.hint()) from error
        home.meta = meta
        self.tell(home)
        for part in self._jobs.family(job)[1:]:
            part.write_down(replace(part.meta, wishes=wishes))
            self.tell(part)
        self._context.changed()
        text = f"{meta.name}: {', '.join(wishes.words) or 'no rules are set, so it may run anywhere'}"
        if every_s is not None:
            text += f"; it gets a checkpoint every {lasting(every_s)}"
        number = self._context.cluster.number(home.runner)
        if not may_go(wishes, number, self.names()):
            text += f"; it still runs on {self._context.cluster.name(home.runner)}: omview migrate {meta.name} NODE"
        return text

    def why_not(self, home: HomeJob, dest: NodeId) -> str:
        """Return which rule keeps the job off `dest`, or "" if none does."""
        wishes = home.meta.wishes
        if not (wishes.only or wishes.never):
            return ""
        number, names = self._context.cluster.number(dest), self.names()
        if may_go(wishes, number, names):
            return ""
        rule = f"not {wishes.never}" if number in numbers(wishes.never, names) else f"only {wishes.only}"
        return f"the job's rule '{rule}' forbids it"

    def refuse_unwished(self, home: HomeJob, dest: NodeId, by_itself: bool) -> None:
        """Raise `Refused` if the job's rules forbid this move."""
        name = home.meta.name
        if why := self.why_not(home, dest):
            there = self._context.cluster.name(dest)
            raise Refused(f"{name} cannot move to {there}: {why}.", f"omview job {name} only any not none")
        if by_itself and home.meta.needs_home and dest != self._context.me:
            raise Refused(f"{name} stays at home, where it has returned to {home.meta.needs_home}.")
        if by_itself and self._moves_left(home) == 0:
            raise Refused(f"{name} has moved {home.meta.wishes.moves_hour} times in the last hour, its limit.")

    def moved(self, home: HomeJob, by_itself: bool, cpu_s: float) -> None:
        """Count a move against the job's limit, and tell the new runner its settings and CPU time."""
        now = time.time()
        lately = [when for when in home.meta.self_moves if when > now - HOUR_S][-MOVES_KEPT:]
        moves = (*lately, now) if by_itself else tuple(lately)
        home.write_down(replace(home.meta, self_moves=moves, cpu_s=max(home.meta.cpu_s, cpu_s)))
        self.tell(home)

    def _moves_left(self, home: HomeJob) -> int | None:
        most = home.meta.wishes.moves_hour
        if most < 0:
            return None
        old = time.time() - HOUR_S
        return max(0, most - sum(when > old for when in home.meta.self_moves))

    def tell_runner(self, job: JobId) -> None:
        """Send the settings of a job of this home to its runner."""
        self.tell(self._jobs.homes[job])

    def tell(self, home: HomeJob) -> None:
        """Send the job's settings to its runner."""
        self._told[home.id] = self._context.now()
        wishes = home.meta.wishes
        names = self.names() if wishes.only or wishes.never else {}
        left = self._moves_left(home)
        allowed = tuple(sorted(numbers(wishes.only, names))) if wishes.only else None
        is_whole = wishes.together or home.meta.ties.own_net or home.meta.needs_home or self._jobs.locker(home)
        self._context.post(
            home.runner,
            Wished(
                job=home.id,
                allowed=(self._context.info.number,) if home.meta.needs_home else allowed,
                forbidden=tuple(sorted(numbers(wishes.never, names))),
                priority=wishes.priority,
                moves_left=-1 if left is None else left,
                hint=wishes.hint,
                cpu_s=home.meta.cpu_s,
                spreads=not is_whole,
                causes=home.meta.causes,
            ),
        )

    def tick(self, now: float, resting: Container[JobId]) -> None:
        """Resend settings periodically: messages can be lost, and a name may come to mean another node."""
        for job in self._told.keys() - self._jobs.homes.keys():
            del self._told[job]
        for job, home in self._jobs.homes.items():
            if job not in resting and home.end is None and now - self._told.get(job, 0.0) > AGAIN_S:
                self.tell(home)
