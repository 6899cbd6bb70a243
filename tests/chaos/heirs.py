"""Runs whose home is gone for good: who has the job then takes it over, and later the old home comes back."""

from __future__ import annotations

import asyncio
import time

from omcore.errors import EngineUnreachable, OmError
from omcore.handoff.records import How
from tests.chaos.hosts import IN_MEMORY, ChaosLab, Host
from tests.chaos.parts import PartRun
from tests.chaos.plan import Plan
from tests.chaos.run import SETTLE_S, Result, Run, is_end
from tests.chaos.stalls import StallRun


class HeirRun(Run):
    """One move in which, or after which, the home is gone; a takeover; two more moves, the last to the old home."""

    def __init__(self, lab: ChaosLab, plan: Plan, other: bool) -> None:
        super().__init__(lab, plan, other)
        self.heir = ""  # who takes it over, or has
        self.taken_over = False
        self.errors_at_old_home = b""

    def host(self, role: str) -> Host:
        """The host in this role; "heir" is the new home."""
        return self.lab.hosts[self.heir] if role == "heir" else super().host(role)

    @property
    def home(self) -> Host:
        """Where the terminal is now."""
        return self.host("heir" if self.taken_over else "home")

    async def _lose_home(self) -> None:
        old = self.host("home")
        self.home_died, self.deputy = True, 0
        self.rebooted += 1
        await old.do("reboot", IN_MEMORY)
        old.forget_groups()

    async def _moves(self) -> None:
        (gone,) = self.plan.chains[0]
        await self._migrate(self.plan.dest)
        if not self.rebooted:
            self.waiting[0].clear()
            await self._do(gone)
        await self._inherit()
        self._later(gone.seconds, self._serve(self.host("home")))
        others = {self.plan.source, self.plan.dest} - {self.heir}
        await self._migrate(others.pop())
        while self.healing:
            await asyncio.wait(self.healing)
        await self._meet()
        await self._migrate(self.plan.home)
        await self._settle()

    async def _inherit(self) -> None:
        """A person tries it at both nodes: the one that runs the job becomes its home."""
        assert self.job is not None
        deadline = time.monotonic() + SETTLE_S
        said = ""
        while time.monotonic() < deadline:
            for name in (self.plan.source, self.plan.dest):
                self.heir = name
                try:
                    async with asyncio.timeout(30), await self.host("heir").ready() as client:
                        said = await client.resolve(self.job, "takeover", "anyway")
                except EngineUnreachable as error:
                    said = error.text
                except (OmError, TimeoutError) as error:
                    said = str(error)
                journal = self.host("heir").journal(self.job)
                if journal is not None and journal.generation and "is the home of" in said:
                    self.note(f"taken over: {said}")
                    self.taken_over, self.errors_at_old_home = True, self._read("err")
                    await self._sit_again()
                    return
            await asyncio.sleep(0.2)
        raise RuntimeError(f"nobody can take it over: {said}")

    async def _printed(self, said: bytes, whole: bool, again: bool) -> tuple[bytes, list[bytes]]:
        """What was read at the new home, to its end: the rest was printed at the old one."""
        seen = self._read(f"out{self.rebooted}")
        old, new = (
            [line for line in text.splitlines() if not line.startswith(b"omview:")]
            for text in (self.errors_at_old_home, self._read("err").removeprefix(self.errors_at_old_home))
        )
        # The old home may have shown its last lines and died before the runner heard of that.
        repeated = next((count for count in range(1, len(old) + 1) if old[-count:] == new[:count]), 0)
        if repeated:
            self.note(f"both homes showed {repeated} lines")
        lines = old + new[repeated:]
        if not self.plan.terminal:  # the job has its file itself, whichever node is its home
            if seen:
                self.problem(f"who connected after the takeover got {seen[-40:]!r}, which belongs in the file")
            return self._read("out0"), lines
        if whole and not (seen and is_end(seen, said, again)):
            self.problem(f"who connected after the takeover did not see the end, but {seen[-40:]!r}")
        return said, lines

    def _echoes(self, lines: list[bytes]) -> list[bytes]:
        """The old home may have kept some that nobody saw: all else in order, and once."""
        numbers = [int(line.partition(b":")[0].removeprefix(b"in ")) for line in lines]
        return lines if numbers == sorted(set(numbers)) else []

    async def _left(self) -> list[str]:
        left = await super()._left()
        old = self.host("home").journal(self.job or "")
        if old is not None and (old.end is None or old.end.how is not How.SUPERSEDED):
            left.append("the old home's journal does not say that it was taken over")
        return left


async def run_seed(lab: ChaosLab, plan: Plan, other: bool = False) -> Result:
    """One run in a lab; the lab is as good as new afterwards if the result is well.

    `other`: a doubt is answered with the other of its two choices.
    """
    kind = HeirRun if plan.heir else PartRun if plan.part else StallRun if plan.stalls else Run
    return await kind(lab, plan, other).go()
