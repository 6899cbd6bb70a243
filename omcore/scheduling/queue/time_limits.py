"""Ends the jobs whose time is used up, and kills those that ignore the queue's SIGTERM.

The job's home keeps the clock, in the job's metadata, and writes it only when it starts or stops.  So the time during
which no engine runs at home counts as it began: as run, unless the job was suspended or frozen then.  A restart
from a checkpoint puts the clock back to that checkpoint.
"""

from __future__ import annotations

import signal
import time

from omcore.handoff import inputs
from omcore.handoff.outcome import OUT_OF_TIME, Why
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Ending, RunTime
from omcore.protocol.frames import ALONE, ONLY_OTHERS, STEPS
from omcore.types import replace
from omcore.types.queue import GRACE_S, Whom

LONGEST_TICK_S = 10.0
"""After a longer pause the home has slept, and with it every job that runs there or uses its files."""
LAST_CHECKPOINT_S = 300.0
"""The longest that SIGTERM waits for a job's last checkpoint, from which `omview restore` can go on."""


class TimeLimits:
    """The clocks of one home's jobs."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._ticked_at = time.time()

    def tick(self) -> None:
        """Advance the clocks, and send the signals that are due; called once a second."""
        before, self._ticked_at = self._ticked_at, time.time()
        has_slept = self._ticked_at - before > LONGEST_TICK_S
        for home in [home for home in self._jobs.homes.values() if home.meta.clock or home.meta.ending]:
            if home.meta.ending:
                _finish(self._jobs, home, home.meta.ending)
            if has_slept and (clock := home.meta.clock) and clock.since:
                clock = replace(clock, ran_s=clock.ran_s_at(before), since=self._ticked_at)
                home.write_down(replace(home.meta, clock=clock))
            if home.meta.clock:
                _count(self._jobs, home, home.meta.clock)


def terminate(jobs: Jobs, home: HomeJob, why: Why) -> None:
    """Send SIGTERM to all processes of a job, and SIGKILL after `GRACE_S`."""
    if home.meta.ending is None:
        kill_later(home, why)
        jobs.signal_all(home, signal.SIGTERM, cancels=False)


def kill_later(home: HomeJob, why: Why) -> None:
    """Record why a job is to end, and that it gets SIGKILL after `GRACE_S`."""
    kill_at = home.meta.ending.kill_at if home.meta.ending else time.time() + GRACE_S
    home.write_down(replace(home.meta, ending=Ending(why, kill_at)))


def send(jobs: Jobs, home: HomeJob, signum: int, whom: Whom) -> bool:
    """Send a signal that does not count as a cancel.  Return False if too many are pending."""
    if whom == "all" or signum == signal.SIGKILL:
        return jobs.signal_all(home, signum, cancels=False)
    return home.signal(signum | (ALONE if whom == "first" else ONLY_OTHERS | STEPS))


def is_running(home: HomeJob) -> bool:
    """Return whether a job gets on, as far as its home knows."""
    stands = home.streams.stopped or home.streams.paused or home.saving or home.is_frozen
    return not (home.end or home.launching or stands or home.doubt or home.hearing.silent_s is not None)


def _count(jobs: Jobs, home: HomeJob, clock: RunTime) -> None:
    if home.end is None and not home.streams.heard:  # a new engine does not know yet whether it is stopped
        return
    now, limit = time.time(), clock.limit
    ran_s, runs = clock.ran_s_at(home.meta.ended or now), is_running(home)
    if runs != bool(clock.since):
        home.write_down(replace(home.meta, clock=(clock := replace(clock, ran_s=ran_s, since=now * runs))))
    if not runs or home.meta.ending:
        return
    if limit.warning and not clock.warned and ran_s >= limit.seconds - limit.before_s:
        home.write_down(replace(home.meta, clock=replace(clock, warned=True)))
        send(jobs, home, limit.warning, limit.whom)
    elif ran_s >= limit.seconds:
        if home.checkpoints and not home.checkpoints.wind_up() and ran_s < limit.seconds + LAST_CHECKPOINT_S:
            return
        jobs.context.cluster.event("set", home.meta.name, OUT_OF_TIME)
        terminate(jobs, home, "time")


def _finish(jobs: Jobs, home: HomeJob, ending: Ending) -> None:
    if home.end is not None or time.time() < ending.kill_at:
        return
    if not ending.killed:
        home.write_down(replace(home.meta, ending=replace(ending, killed=True)))
        jobs.signal_all(home, signal.SIGKILL, cancels=False)
    if ending.why == "cancel" and home.hearing.silent_s is not None:
        home.feed(inputs.Decision("drop"))
