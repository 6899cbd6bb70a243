"""What happens to the hosts and their work during a night."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from omcore.types import JobView
from tests.chaos.hosts import IN_MEMORY, Host, kill
from tests.chaos.night.site import HOMES, Site, read

LEASE_S = 20
LONG_S = LEASE_S + 8
OUTAGES = ("off", "off", "pause", "pause", "cut")
OTHERS = ("engine", "shim", "restart", "drain", "migrate", "part", "suspend", "kill")
POINTS = (
    *("task.begun", "home.start.before_sync", "home.start.after_sync", "start.recorded"),
    *("start.running", "start.answered", "source.ended.before_record", "source.ended.after_record"),
    *("source.ended.before_send", "home.ended.before_sync", "home.ended.after_sync", "home.ended_ack.before_send"),
    *("task.result.before_write", "task.result.after_write", "task.next.before_write", "task.next.after_write"),
)
"""The steps of a start and of an end, in their order."""
BLOWS = ("engine", "shim", "off")
AIMS = tuple((point, blow) for blow in BLOWS for point in POINTS)
AIMS_PER_NIGHT, AIM_S = 3, 20.0


class Event(NamedTuple):
    kind: str
    host: str
    seconds: float


def aims_of(seed: int) -> list[tuple[str, str]]:
    """Return the points and blows of a night.  Successive seeds go through all of them."""
    return [AIMS[(seed * AIMS_PER_NIGHT + at) * 7 % len(AIMS)] for at in range(AIMS_PER_NIGHT)]


class Events:
    """Strikes the hosts, one event at a time on each."""

    def __init__(self, site: Site) -> None:
        self._site, self._hosts, self._rng = site, site.lab.hosts, site.rng
        self._busy = {name: asyncio.Lock() for name in self._hosts}
        self._absent = asyncio.Lock()  # with one host away, the others can still restart its work
        self.missed: list[str] = []

    def draw(self) -> list[Event]:
        rng, hosts = self._rng, list(self._hosts)
        events = [Event(rng.choice(OUTAGES), rng.choice(hosts), seconds) for seconds in (LONG_S, rng.choice((1, 4)))]
        events += [Event(rng.choice(OTHERS), rng.choice(hosts), rng.choice((1, 3))) for _ in range(4)]
        return rng.sample(events, len(events))

    def is_busy(self, host: str) -> bool:
        return self._busy[host].locked()

    async def strike(self, event: Event) -> None:
        absent = self._absent if event.kind in OUTAGES else contextlib.nullcontext()
        async with absent, self._busy[event.host]:
            self._site.say(f"{event.kind} {event.host} {event.seconds} s")
            began = time.time()
            await getattr(self, f"_{event.kind}")(self._hosts[event.host], event.seconds)
            if event.kind in (*OUTAGES, "engine", "restart"):
                self._site.harm.delays.append((began, time.time()))

    async def aim(self, point: str, blow: str, provoke: Callable[[str], Awaitable[None]]) -> None:
        """Strike the first host that reaches a fault point, while it stands there."""
        lab, hit = self._site.lab, asyncio.get_running_loop().create_future()

        async def on_hit(reached: str, name: str) -> str:
            if reached == point and lab.on_hit is on_hit and not self.is_busy(name):
                lab.on_hit = None
                await self._busy[name].acquire()
                self._site.say(f"{blow} {name} at {point}")
                hit.set_result(name)
                await self._end_now(self._hosts[name], blow)
                dealt.set()
            return "go"

        async def recover() -> None:
            await asyncio.wait({hit}, timeout=AIM_S)
            lab.on_hit = None
            if not hit.done():
                self.missed.append(point)
                return
            began = time.time()
            await dealt.wait()
            try:
                await self._hosts[hit.result()].serve()
                self._site.harm.delays.append((began, time.time()))
            finally:
                self._busy[hit.result()].release()

        async def insist() -> None:
            while lab.on_hit is on_hit:  # the hosts that reach the point may be busy with another event
                await provoke(point)
                await asyncio.wait({hit, recovering}, timeout=AIM_S / 3, return_when=asyncio.FIRST_COMPLETED)

        dealt, lab.on_hit = asyncio.Event(), on_hit
        await asyncio.gather(recovering := asyncio.create_task(recover()), insist())

    async def _end_now(self, host: Host, blow: str) -> None:
        began = time.time()
        if blow == "shim":
            kill(max(self._site.lab.watch().shims(host.name), default=0))
        else:
            kill(engine := host.engine())
            if blow == "off":
                await host.do("reboot", IN_MEMORY)
            await host.engine_gone(engine)
        if blow != "engine":
            self._site.harm.losses.append((began, time.time()))

    # -- hosts

    async def _off(self, host: Host, seconds: float) -> None:
        began = time.time()
        await self._end_now(host, "off")
        await asyncio.sleep(seconds)
        await host.serve()
        self._silent(began, seconds)

    async def _pause(self, host: Host, seconds: float) -> None:
        began = time.time()
        with host.paused():
            await asyncio.sleep(seconds)
        self._site.harm.returns.append(time.time())
        self._silent(began, seconds)

    async def _cut(self, host: Host, seconds: float) -> None:
        began = time.time()
        host.link(False)
        await asyncio.sleep(seconds)
        host.link(True)
        self._silent(began, seconds)

    def _silent(self, began: float, seconds: float) -> None:
        if seconds > LEASE_S:
            self._site.harm.losses.append((began, time.time()))

    async def _engine(self, host: Host, _: float) -> None:
        await self._end_now(host, "engine")
        await host.serve()

    async def _shim(self, host: Host, _: float) -> None:
        await self._end_now(host, "shim")

    async def _restart(self, host: Host, _: float) -> None:
        await host.restart()

    async def _drain(self, host: Host, seconds: float) -> None:
        await self._site.type(host.name, "omview", "drain", host.name, "--deadline", "5s")
        await asyncio.sleep(seconds)
        await self._site.type(host.name, "omview", "undrain", host.name)

    # -- jobs

    async def _running(self, host: Host, wanted: Callable[[JobView], object] = bool) -> tuple[str, JobView] | None:
        view = await host.ask(lambda client: client.snapshot())
        jobs = (job for job in view.jobs if job.state_word == "running" and not job.queue and wanted(job))
        found = sorted((job for job in jobs if job.name.startswith(self._site.tag)), key=lambda job: job.name)
        if not found:
            return None
        job = self._rng.choice(found)
        self._site.say(f"    {job.name} on node{job.node}")
        return f"node{job.home}", job

    async def _migrate(self, host: Host, _: float) -> None:
        if found := await self._running(host):
            await self._site.type(host.name, "omview", "migrate", found[1].id, host.name)

    async def _part(self, host: Host, _: float) -> None:
        for home in HOMES:
            for path in self._site.path(home).glob("*parts*.pid"):
                await self._site.type(host.name, "omview", "migrate", f"{path.stem}/{read(path).strip()}", host.name)

    async def _suspend(self, host: Host, seconds: float) -> None:
        if found := await self._running(host):
            await self._site.type(host.name, "omview", "suspend", found[1].id)
            await asyncio.sleep(seconds)
            await self._site.type(host.name, "omview", "resume", found[1].id)

    async def _kill(self, host: Host, seconds: float) -> None:
        if found := await self._running(
            host, lambda job: job.task_of and "list" in job.name and ".txt" not in job.name
        ):
            self._site.harm.killed.append(name := found[1].name)
            await self._site.type(host.name, "omview", "kill", name)
            await asyncio.sleep(seconds)
            await self._site.type(host.name, "omview", "retry", name)
