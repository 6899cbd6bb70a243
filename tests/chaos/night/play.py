"""Plays one night: starts the work, strikes, waits for the end, and judges."""

from __future__ import annotations

import asyncio
import re
import time

from omcore.types import JobState, JobView
from tests.chaos.hosts import ROOT, ChaosLab, Host
from tests.chaos.night import work
from tests.chaos.night.events import LEASE_S, Events, aims_of
from tests.chaos.night.site import HOMES, Site, read

SETTLE_S, LEFT_S = 150.0, 30.0
_TRACEBACK = re.compile(r"(?m)^.*\nTraceback.*\n(?:[ \t].*\n)*.*")


def new_lab() -> ChaosLab:
    return ChaosLab(hosts=4, settings=(f"restart_after_s = {LEASE_S}",), own_clocks=True, own_disks=True)


class Night:
    """Even seeds work on a disk that all hosts share, and odd ones on their home's own."""

    def __init__(self, lab: ChaosLab, seed: int, verbose: bool = False) -> None:
        self.site = Site(lab, seed, separate=bool(seed % 2), verbose=verbose)
        self.events = Events(self.site)
        self._lab, self._seed = lab, seed
        self._cpu_before_s = sum(host.cpu_s() for host in lab.hosts.values())
        self._work: list[work.Work] = []
        self._logged = {path: len(read(path)) for host in lab.hosts.values() for path in host.logs()}

    def logged(self, host: Host) -> str:
        """Return what a host's engines have logged during this night."""
        return "".join(read(path)[self._logged.get(path, 0) :] for path in host.logs())

    @property
    def cpu_s(self) -> float:
        return sum(host.cpu_s() for host in self._lab.hosts.values()) - self._cpu_before_s

    async def play(self) -> None:
        site = self.site
        if not (self._lab.shared / "bin").exists():
            await site.type("node1", "omview", "slurm", "install", str(self._lab.shared / "bin"))
        events = [(event, site.rng.uniform(0.5, 5)) for event in self.events.draw()]
        for kind in (*work.ALWAYS, *site.rng.sample(work.OTHERS, 5)):
            await self.start(kind, site.rng.choice(HOMES))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._aim())
            for event, pause_s in events:
                await asyncio.sleep(pause_s)
                group.create_task(self.events.strike(event))
        await self.judge()

    async def start(self, kind: type[work.Work], home: str, struck: bool = False) -> None:
        name = f"{self.site.tag}{kind.__name__.lower()}{len(self._work)}"
        self._work.append(one := kind(self.site, name, home, struck))
        self.site.say(f"{name} at {home}")
        await one.start()

    async def _aim(self) -> None:
        async def provoke(point: str) -> None:
            for kind in (work.FewWithoutRequeue, work.Series if point.startswith("task.next.") else work.Few):
                for home in [home for home in HOMES if not self.events.is_busy(home)][:1]:
                    await self.start(kind, home, struck=True)

        for point, blow in aims_of(self._seed):
            await asyncio.sleep(6)
            await self.events.aim(point, blow, provoke)

    async def judge(self) -> None:
        if await self._settle():
            for one in self._work:
                await one.judge()
            await self._judge_leftovers()
        for host in self._lab.hosts.values():
            for trace in _TRACEBACK.findall(self.logged(host))[:2]:
                self.site.fault(host.name, f"{trace[:150]} ... {trace[-900:]}")

    async def _unended(self) -> list[tuple[str, JobView]]:
        found = []
        for name, host in self._lab.hosts.items():
            jobs = (await host.ask(lambda client: client.snapshot())).jobs if name in HOMES else ()
            found += [(name, job) for job in jobs if job.home == host.number and _is_unended(job)]
        return found

    async def _settle(self) -> bool:
        """Wait for the end of all work, and answer only what the manual says that a user must."""
        site, answered, deadline = self.site, set(), time.monotonic() + SETTLE_S
        for node in (await self._lab.hosts["node1"].ask(lambda client: client.snapshot())).nodes:
            if node.info.settings.drain:
                await site.type(node.name, "omview", "undrain", node.name)
        commands = [one for one in self._work if one.command]
        while (left := await self._unended()) or not all(one.command.done() for one in commands):
            if time.monotonic() > deadline:
                for _, job in left:
                    site.fault(job.name, f"it hangs: {job.state_word} on node{job.node}, {job.queue}, {job.note}")
                for one in (one for one in commands if one.command.cancel()):
                    site.fault(one.name, "its command does not return")
                return False
            for home, job in left:
                if (answer := _answer_to(job)) and (job.id, answer) not in answered:
                    answered.add((job.id, answer))
                    if answer[0] == "resolve":
                        site.harm.reruns.append(time.time())
                    said = await site.type(home, "omview", *answer)
                    site.say(f"{answer[0]} {job.name} ({job.note}): {said.out}{said.err}".strip())
            await asyncio.sleep(2)
        return True

    async def _judge_leftovers(self) -> None:
        deadline, watch = time.monotonic() + LEFT_S, self._lab.watch()
        while True:
            left = [f"a pod on {name}" for name in self._lab.hosts if watch.shims(name)]
            for host in self._lab.hosts.values():
                for pattern in ("checkpoints/*/[!n]*", "ended/*"):
                    left += map(str, host.root.glob(f"{ROOT[1:]}/state/omview/*/{pattern}"))
            if not left or time.monotonic() > deadline:
                break
            await asyncio.sleep(1)
        for text in left:
            self.site.fault("left behind", text)


def _is_unended(job: JobView) -> bool:
    restarts = job.checkpoints is not None and job.checkpoints.age_s is not None
    return job.state is not JobState.ENDED and (job.state is not JobState.LOST or restarts)


def _answer_to(job: JobView) -> tuple[str, ...]:
    if job.suspended:
        return "resume", job.id
    if job.doubt and job.doubt.choices and not job.doubt.waits and job.doubt.unheard_s is None:
        return "resolve", "-y", job.id, *job.doubt.choices[0].word.split()
    return ()
