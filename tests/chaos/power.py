"""Power failures and killed engines at each step of a checkpoint and of a restart; part of `make chaos`.

`python -m tests.chaos.power WORD...` runs only the cases with one of those words.  Each job has a checkpoint before
anything fails.  It must go on by itself, never run twice, and leave the output and files of an undisturbed run.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sqlite3
import sys
import time
from typing import NamedTuple

from omcore.checkpoints.recovery.restoring import SESSION_S
from omcore.common import patience
from omcore.errors import OmError
from omcore.protocol import requests
from omcore.types import CheckpointPolicy, JobId, RunSpec
from tests.chaos.hosts import IN_MEMORY, ROOT, ChaosLab, end_on_sigterm, kill
from tests.chaos.watch import JOB
from tests.support.waiting import until

COUNT = f"""
import os, sqlite3, sys, time
with open("/proc/self/comm", "w") as name:
    name.write("{JOB}")
log, table, scratch = open("log", "ab", 0), open("table", "wb", 0), open(sys.argv[1], "w+b", 0)
db, number = sqlite3.connect("db"), 0
db.executescript("pragma synchronous = off; create table t (n)")
while not os.path.exists("stop"):
    for fd in (1, log.fileno(), table.fileno(), scratch.fileno()):
        os.write(fd, b"%d\\n" % number)
    with db:
        db.execute("insert into t values (?)", (number,))
    number += 1
    time.sleep(0.02)
os.unlink(sys.argv[1])
sys.exit(7 if os.pread(scratch.fileno(), 1 << 20, 0) == open("log", "rb").read() else 1)
"""
HOME, GUEST, KEEPER = "node1", "node2", "node3"
TAKING = ("source.dump.start", "checkpoint.frozen", "checkpoint.packed", "checkpoint.fetching", "checkpoint.fetched")
RESTARTING = ("restart.prepared", "restart.committed", "restart.files_back", "dest.restore.start", "restart.restored")
WAIT_S = 60.0
RECOVERS_S = WAIT_S + SESSION_S * patience.MOST
"""If home fails during a restart, the next one begins when the prepared one has expired: later on a slow machine."""


class Case(NamedTuple):
    point: str
    runner: str
    fault: str
    victims: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.point} {'at-home' if self.runner == HOME else 'guest'} {self.fault} {'+'.join(self.victims)}"


CASES = [
    Case(point, *fault)
    for point, fault in itertools.product(
        (*TAKING, "checkpoint.counted", *RESTARTING, "dest.resume.half"),
        (
            (HOME, "power", (HOME,)),
            (GUEST, "power", (GUEST,)),
            (GUEST, "power", (HOME,)),
            (GUEST, "power", (HOME, GUEST, KEEPER)),
            (GUEST, "engine", (GUEST,)),
        ),
    )
]


class PowerRun:
    """One case; `go` raises AssertionError."""

    def __init__(self, lab: ChaosLab, case: Case) -> None:
        self.lab, self.case, self.home = lab, case, lab.hosts[HOME]
        self.work = lab.shared / str(CASES.index(case))
        self.struck = asyncio.Event()
        self.job = JobId("")

    async def go(self) -> None:
        self.work.mkdir()
        command = sys.executable, "-S", "-c", COUNT, f"/tmp/scratch{self.work.name}"
        spec = RunSpec(command, str(self.work), (), "", self.case.runner, True, checkpoints=CheckpointPolicy(3600))
        watch = self.lab.watch()
        watch.start()
        try:
            async with await self.home.ready() as client:
                self.job = (await client.start(spec)).job
                await self._counts()
                await client.checkpoint(self.job)
            await self._counts()
            await self._disturb()
            await self._counts(RECOVERS_S)
            (self.work / "stop").touch()
            await until(
                lambda: (book := self.home.journal(self.job)) and book.end and book.end.status == 7, WAIT_S, "it ends"
            )
        finally:
            watch.stop()
        assert not watch.doubles, f"two copies ran: {watch.doubles[0]}"
        await self._compare()
        await until(
            lambda: not any(watch.shims(one) or self._left(one) for one in self.lab.hosts), WAIT_S, "nothing is left"
        )

    def _left(self, name: str) -> bool:
        places = f"{ROOT[1:]}/state/omview/*/checkpoints/*/*.*", "dev/shm/omview-*/checkpoint-*"
        return any(any(self.lab.hosts[name].root.glob(place)) for place in places)

    async def _counts(self, within_s: float = WAIT_S) -> None:
        log = self.work / "log"
        await until(log.exists, WAIT_S, "it begins")
        size = log.stat().st_size
        await until(lambda: log.stat().st_size > size + 20, within_s, "it counts on")

    async def _disturb(self) -> None:
        self.lab.on_hit = self._hit
        slow = self.lab.hosts.values() if self.case.point == "checkpoint.fetching" else ()
        for host in slow:  # or the archive would be there before the fault
            host.slow("2mbit")
        if self.case.point in (*TAKING, "checkpoint.counted"):
            cause = asyncio.create_task(self._checkpoint())
        else:
            await self.lab.hosts[self.case.runner].do("reboot", IN_MEMORY)
            cause = asyncio.create_task(self.lab.hosts[self.case.runner].serve())
        await until(self.struck.is_set, WAIT_S, "the point is reached")
        for host in slow:
            host.slow("")
        await asyncio.gather(cause, *(self.lab.hosts[name].serve() for name in self.case.victims))

    async def _checkpoint(self) -> None:
        with contextlib.suppress(OmError):
            async with await self.home.ready() as client:
                await client.checkpoint(self.job)

    async def _hit(self, point: str, _: str) -> str:
        if point == self.case.point:
            self.lab.on_hit = None
            for host in (self.lab.hosts[name] for name in self.case.victims):
                kill(host.engine())
                if self.case.fault == "power":
                    await host.do("reboot", IN_MEMORY)
            await until(
                lambda: not any(self.lab.hosts[name].engine() for name in self.case.victims), WAIT_S, "they are down"
            )
            self.struck.set()
        return "go"

    async def _compare(self) -> None:
        with contextlib.closing(sqlite3.connect(self.work / "db")) as db:
            assert db.execute("pragma integrity_check").fetchall() == [("ok",)], "the database is damaged"
            rows = [number for (number,) in db.execute("select n from t")]
        assert rows == list(range(len(rows))), "the database has other rows"
        async with await self.home.ready() as client:
            said = [item.data async for item in client.logs(self.job, False) if isinstance(item, requests.Output)]
        made = {"output": b"".join(said), **{name: (self.work / name).read_bytes() for name in ("log", "table")}}
        for name, data in made.items():
            assert data == b"".join(b"%d\n" % number for number in rows), f"its {name} differs"

    async def story(self) -> str:
        async with await self.home.ready() as client:
            view = await client.snapshot()
        jobs = [f"{job.state.value}: {job.note}" for job in view.jobs if job.id == self.job]
        return "\n    ".join((*jobs, *(event.text for event in view.events[:8])))


async def main(words: list[str]) -> int:
    waiting = [case for case in CASES if not words or any(word in str(case) for word in words)]
    total, failed = len(waiting), 0
    end_on_sigterm()
    while waiting:
        async with ChaosLab() as lab:
            while waiting:
                run, began = PowerRun(lab, waiting.pop(0)), time.monotonic()
                try:
                    await run.go()
                except (AssertionError, OmError) as error:
                    print(f"FAILED {run.case}: {error}\n    {await run.story()}", flush=True)
                    failed += 1
                    break  # a lab in trouble is not used again
                print(f"{run.case}: {time.monotonic() - began:.1f} s", flush=True)
    print(f"{total} cases with checkpoints, {failed} failed")
    return int(failed > 0 or not total)


if __name__ == "__main__":
    sys.exit(asyncio.run(main(sys.argv[1:])))
