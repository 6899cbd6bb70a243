"""Runs in which an engine stands still, as under heavy swapping: for a moment, past the freeze limit, or a minute."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal

from omcore.types import JobState
from tests.chaos.hosts import ChaosLab, Host
from tests.chaos.plan import Fault, Plan
from tests.chaos.run import SETTLE_S, Run

GIVING_UP = ("source.reclaim.before_send", "source.undo.before_record", "home.abort.before_send")
"""A "late" stall ends at one of these points, since the freeze limit depends on the speed of the machine."""


class StallRun(Run):
    """A stall may cost the move, but neither the job nor the engine."""

    def __init__(self, lab: ChaosLab, plan: Plan, other: bool) -> None:
        super().__init__(lab, plan, other)
        self.stalled: dict[Host, int] = {}  # the engines that must survive
        self.given_up = asyncio.Event()

    async def _hit(self, point: str, node: str) -> str:
        if point in GIVING_UP:
            self.given_up.set()
        return await super()._hit(point, node)

    async def _do(self, fault: Fault) -> str:
        host = self.host(fault.role)
        if fault.action in ("stall", "late"):
            if not (pid := host.engine()):
                self.problem(f"{host.name} has no engine to stall")
                return "go"
            self.stalled[host] = pid
            os.kill(pid, signal.SIGSTOP)
            self._later(0, self._wake(host, pid, fault))
        elif fault.action == "cancel soon":  # after the news that the original is dead
            self._later(0.4, self._ask("cancel"))
        elif fault.action == "engine":
            self.stalled.pop(host, None)
        return await super()._do(fault)

    async def _wake(self, host: Host, pid: int, fault: Fault) -> None:
        """Continue the engine, and wait until no node is missed: till then the job may be shown as in doubt."""
        if fault.action == "late":
            with contextlib.suppress(TimeoutError):  # the move may have been past its last chance to be late
                async with asyncio.timeout(fault.seconds):
                    await self.given_up.wait()
        await asyncio.sleep(0.5 if fault.action == "late" else fault.seconds)  # for the order to give up to arrive
        self.note(f"{host.name} engine continues")
        resume(pid)
        await self._meet()
        with contextlib.suppress(TimeoutError):  # `_settle` judges a doubt that stays
            async with asyncio.timeout(SETTLE_S):
                await self.home.sees(
                    lambda view: not any(job.id == self.job and job.state is JobState.DOUBT for job in view.jobs)
                )

    async def _clean(self) -> None:
        for host, pid in self.stalled.items():
            resume(pid)
            if host.engine() != pid:  # a run replaces dead engines without a word
                self.problem(f"the engine of {host.name} did not survive its stall")
        await super()._clean()


def resume(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)
