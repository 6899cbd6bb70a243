"""Jobs whose processes leave as parts."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from omcore.host.linux.proc import tree
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import requests
from omcore.types import JobId
from tests.support.engines.kit import Engine, attached, spec
from tests.support.waiting import until

WORKS = """
import os, signal, sys, time
name, number = sys.argv[1], 0
signal.signal(signal.SIGUSR1, lambda *_: os.write(1, f"{name} heard\\n".encode()))
while not os.path.exists("stop"):
    os.write(1, f"{name} {number} {'.' * (number % 50)} end\\n".encode())
    number += 1
    time.sleep(0.002)
open(name, "w").write(str(number))
sys.exit(len(name))
"""
SCRIPT = f"""
cd $1
for name in a bb ccc; do {sys.executable} works.py $name & echo $! >$name.pid; done
for job in 1 2 3; do wait %$job; echo "status $?"; done
"""
POOL = """
import multiprocessing, os, time
if __name__ == "__main__":
    with multiprocessing.get_context("fork").Pool(2) as pool:
        while not os.path.exists("stop"):
            pool.map(time.sleep, [0.02, 0.02])
        print("sum", sum(pool.map(abs, range(-200000, 0))), flush=True)
"""


class Job:
    """A script that runs as a job, and all that it has printed."""

    def __init__(self, engine: Engine, place: Path, script: str) -> None:
        (place / "works.py").write_text(WORKS)
        (place / "pool.py").write_text(POOL)
        (place / "run.sh").write_text(script)
        self.engine, self.place = engine, place
        self._stream = engine.client.run(spec("bash", str(place / "run.sh"), str(place)))
        self.id = JobId("")
        self.said = b""
        self.status: int | None = None

    async def begin(self) -> None:
        self.id = await attached(self._stream)

    async def listen(self) -> None:
        async for item in self._stream:
            if isinstance(item, requests.Output):
                self.said += item.data
                self._stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
            if isinstance(item, requests.JobEnded):
                self.status = item.status
                return

    def find(self, word: str) -> int:
        """The process below the job's root with this word in its command line; 0: there is none yet."""
        for pid in tree(self.engine.node.jobs.copies[self.id].root_pid()):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has ended since it was listed
                if word in Path(f"/proc/{pid}/cmdline").read_text().split("\0"):
                    return pid
        return 0

    async def works(self, word: str) -> int:
        """Wait until that one prints; its PID here."""
        await until(lambda: f"{word} 9 ".encode() in self.said)
        return self.find(word)

    async def goes_on(self, word: str) -> None:
        """Wait until that one prints again."""
        before = self.said.count(f"\n{word} ".encode())
        await until(lambda: self.said.count(f"\n{word} ".encode()) > before + 20)

    async def send(self, name: str, to: str) -> None:
        """Move a child of `SCRIPT` by the number that the script has for it."""
        await self.engine.client.move_part(self.id, int((self.place / f"{name}.pid").read_text()), to)

    def end(self) -> None:
        (self.place / "stop").touch()

    def complete(self, *names: str) -> list[str]:
        """Every line of these is there, once and whole; what else was printed."""
        made = {name: int((self.place / name).read_text()) for name in names}
        wanted = Counter(f"{name} {n} {'.' * (n % 50)} end" for name in names for n in range(made[name]))
        lines = self.said.decode().splitlines()
        assert not wanted - Counter(lines)
        return sorted((Counter(lines) - wanted).elements())


@asynccontextmanager
async def job(engine: Engine, place: Path, script: str = SCRIPT) -> AsyncIterator[Job]:
    made = Job(engine, place, script)
    await made.begin()
    listening = asyncio.create_task(made.listen())
    yield made
    made.end()
    async with asyncio.timeout(60):
        await listening


def the_part(engine: Engine) -> HomeJob:
    return next(home for home in engine.node.jobs.homes.values() if home.meta.part_of)
