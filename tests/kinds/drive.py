"""Carries out kinds on a pair of engines, as the user of both; started by `pair.py`.

    python -m tests.kinds.drive ROOT SERVER

Reads the name of a kind on each line, and where it finds its files ("check", "home"); answers with one line of
JSON: an `Outcome`.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import cast

from omcore.client import SocketClient, Stream
from omcore.errors import MigrationError, OmError
from omcore.protocol import requests
from omcore.types import Files, JobId, MovePlan, NodeState, RunSpec, Verdict, verdict
from tests.kinds.table import KINDS, Kind
from tests.support.agreeing import connect_agreeing

PYTHON = os.path.realpath(sys.executable)
JOINED_S = 60.0


@dataclass
class Outcome:
    """What became of one kind."""

    name: str
    hops: int = 0
    refused: str = ""  # code of the check that forbade a hop; "other": it failed without having been foreseen
    reason: str = ""
    fix: str = ""
    losses: list[str] = field(default_factory=list)  # codes
    loss: str = ""  # in words
    freeze_s: list[float] = field(default_factory=list)
    out: str = ""
    err: str = ""
    status: int | None = None
    trouble: str = ""  # of the test itself: it never came so far


class Run:
    """One job of one kind."""

    def __init__(self, root: Path, server: str, kind: Kind, ash: SocketClient, files: Files) -> None:
        self.kind, self.ash, self.files = kind, ash, files
        self.outcome = Outcome(kind.name)
        place = root / "jobs" / f"{kind.name}-{files}"
        place.mkdir(parents=True, exist_ok=True)
        for name in ("server", "shared"):
            if not (place / name).exists():
                os.link(root / name, place / name)
        fill = {"{python}": PYTHON, "{place}": str(place), "{server}": server}
        self.command = tuple(_filled(word, fill) for word in kind.command)
        self.text = {"out": b"", "err": b""}

    async def go(self) -> Outcome:
        """Start the job, move it there and back, and let it end."""
        env = (f"PATH={os.environ['PATH']}", "HOME=/", "LC_ALL=C.UTF-8", f"TMPDIR={os.environ.get('TMPDIR', '/tmp')}")
        spec = RunSpec(self.command, "/", env, name=self.kind.name, net=self.kind.net, files=self.files)
        stream = self.ash.run(spec)
        try:
            async with asyncio.timeout(self.kind.seconds):
                job = await self._begun(stream)
                await self._move(job)
                stream.send(requests.Input(0, b"go\n"))
                stream.send(requests.Input(3, b"", eof=True))
                self.outcome.status = await self._told(stream, lambda: False)
        except TimeoutError:
            self.outcome.trouble = "it took too long"
        except OmError as error:
            self.outcome.trouble = error.text
        self.outcome.out = self.text["out"].removeprefix(b"up\n").decode(errors="replace")
        self.outcome.err = self.text["err"].decode(errors="replace")[-1000:]
        return self.outcome

    async def _begun(self, stream: Stream) -> JobId:
        attached = await anext(stream)
        assert isinstance(attached, requests.Attached)
        await self._told(stream, lambda: self.text["out"].startswith(b"up\n"))
        return attached.job

    async def _told(self, stream: Stream, enough: object) -> int | None:
        """Take output until there is enough, or the job has ended: its status."""
        async for item in stream:
            if isinstance(item, requests.Output):
                self.text[item.stream] += item.data
                stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
            elif isinstance(item, requests.JobEnded):
                return item.status
            if callable(enough) and enough():
                return None
        return None

    async def _move(self, job: JobId) -> None:
        for to in ("birch", "ash"):
            self._note(await self._plan(job), to)
            try:
                result = await self.ash.migrate(job, to)
            except (MigrationError, OmError) as error:
                if not self.outcome.refused:
                    self.outcome.refused, self.outcome.reason, self.outcome.fix = "other", error.text, error.hint
                return
            if self.outcome.refused:
                self.outcome.refused = "moved all the same"
                return
            self.outcome.hops += 1
            self.outcome.freeze_s.append(round(result.freeze_s or 0.0, 3))

    async def _plan(self, job: JobId) -> MovePlan:
        """What is said beforehand; the copy that was left behind may need a moment to give its port back, and the
        memory that it had by name: both engines are on one machine.
        """
        for _ in range(20):
            plan = await self.ash.plan(job)
            checks = [*plan.checks, *(check for target in plan.targets for check in target.checks)]
            left = {"port_taken", "shared_memory"} if self.outcome.hops else {"port_taken"}
            if not left & {check.code for check in checks}:
                break
            await asyncio.sleep(0.25)
        return plan

    def _note(self, plan: MovePlan, to: str) -> None:
        target = next(target for target in plan.targets if target.node != plan.source)
        checks = (*plan.checks, *target.checks)
        if verdict(checks) is Verdict.NO:
            first = next(check for check in checks if check.fatal)
            self.outcome.refused, self.outcome.reason, self.outcome.fix = first.code, first.text, first.hint
        lost = [check for check in checks if check.loss]
        self.outcome.losses = sorted({*self.outcome.losses, *(check.code for check in lost)})
        self.outcome.loss = lost[0].text if lost else self.outcome.loss


def _filled(word: str, fill: dict[str, str]) -> str:
    for name, value in fill.items():
        word = word.replace(name, value)
    return word


async def joined(client: SocketClient) -> None:
    """Wait until both engines know each other."""
    async with asyncio.timeout(JOINED_S):
        async for view in client.snapshots():
            if len(view.nodes) == 2 and all(node.state is NodeState.UP for node in view.nodes):
                return


async def drive(root: Path, server: str) -> None:
    """Serve until standard input ends; several kinds may be on their way at once."""
    ash, birch = [await connect_agreeing(root / name / "run" / "engine.sock") for name in ("ash", "birch")]
    await birch.join(await ash.invite())
    await joined(ash)
    await joined(birch)
    print("ready", flush=True)
    running = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, files = line.split()
        task = asyncio.create_task(_carry_out(root, server, KINDS[name], ash, cast(Files, files)))
        running.add(task)
        task.add_done_callback(running.discard)
    await asyncio.gather(*running)
    await ash.close()
    await birch.close()


async def _carry_out(root: Path, server: str, kind: Kind, ash: SocketClient, files: Files) -> None:
    outcome = await Run(root, server, kind, ash, files).go()
    print(json.dumps(asdict(outcome)), flush=True)


if __name__ == "__main__":
    asyncio.run(drive(Path(sys.argv[1]), sys.argv[2]))
