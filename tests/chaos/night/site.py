"""What a night has of its lab: a directory to work in, commands as a user types them, and the work's marks."""

from __future__ import annotations

import asyncio
import itertools
import random
import shlex
import time
from pathlib import Path
from typing import NamedTuple

from omcore.types import JobView, TaskView
from tests.chaos.hosts import ChaosLab
from tests.chaos.night import judge
from tests.chaos.night.judge import Harm, Report, Run, Task
from tests.support.slurmkit import path_without_slurm

HOMES = ("node1", "node2")
COMMAND_S = 120.0
TASK = """#!/bin/bash
# task NAME STEPS STATUS LINES
exec 7>>"{marks}/$1@$EPOCHREALTIME" || exit 90
echo "B $EPOCHREALTIME $(</proc/sys/kernel/hostname)" >&7
echo 0 >$1.result || exit 91
for ((i = 1; i <= $2; i++)); do
  echo "$1 $i"; [ $4 = 0 ] || seq $((i * $4)) $((i * $4 + $4 - 1))
  sleep 1; echo "H $EPOCHREALTIME" >&7; echo $i >>$1.result || exit 92
done
status=$3; [ $3 = once ] && {{ [ -e $1.failed ] && status=0 || {{ status=5; : >$1.failed; }}; }}
echo "$1 end"; echo "E $EPOCHREALTIME $status" >&7; exit $status
"""
LEDGER = """#!/bin/bash
# ledger NAME STEPS: changes files that it does not keep open, and is right only if each step takes effect once
rm -rf $1; mkdir $1; echo 0 >$1/count
for ((i = 1; i <= $2; i++)); do
  echo $i >>$1/ledger; read n <$1/count; echo $((n + 1)) >$1/new; mv $1/new $1/count
  set -C; echo $i >$1/part.$i || exit 7; set +C
  [ $i -le 3 ] || rm $1/part.$((i - 3)) || exit 8
  echo "$1 $i"; sleep 1
done
echo "$1 end"
"""


class Said(NamedTuple):
    status: int
    out: str
    err: str


def read(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""


class Site:
    """One night in a lab.  With `separate`, each home works in a directory that no other host has."""

    def __init__(self, lab: ChaosLab, seed: int, separate: bool, verbose: bool = False) -> None:
        self.lab, self.tag, self.rng, self.separate = lab, f"s{seed}", random.Random(seed), separate
        self.records = lab.shared / self.tag
        self.directory = (lab.own if separate else self.records) / f"work-{self.tag}"
        self.harm = Harm([], [], [], [], [])
        self.faults: list[str] = []
        self.story: list[str] = []
        self.tasks = self.runs = 0
        self._verbose, self._began, self._numbers = verbose, time.monotonic(), itertools.count()
        # The lab's omview comes first in a host's PATH.  A real Slurm would get the calls of sbatch.
        self._path = f"{lab.shared}/bin:${{PATH%%:*}}:{shlex.quote(path_without_slurm(lab.shared))}"
        (self.records / "marks").mkdir(parents=True)
        for home in HOMES:
            self.path(home).mkdir(exist_ok=True)
            for name, text in (("task", TASK.format(marks=self.records / "marks")), ("ledger", LEDGER)):
                self.path(home, name).write_text(text)
                self.path(home, name).chmod(0o755)

    def path(self, home: str, name: str = "") -> Path:
        """Return where this process finds a file of a home's working directory."""
        return self.lab.hosts[home].root / self.directory.relative_to("/") / name

    def say(self, text: str) -> None:
        self.story.append(f"{time.monotonic() - self._began:6.1f} {text}")
        if self._verbose:
            print(self.story[-1], flush=True)

    def fault(self, name: str, text: str) -> None:
        self.faults.append(f"{name}: {text}")
        self.say(f"FAULT {name}: {text}")

    # -- commands

    async def begin(self, host: str, script: str) -> asyncio.Task[Said]:
        """Start a shell's line in the working directory, and return what waits for its end."""
        out, err = (self.records / f"{next(self._numbers)}.{kind}" for kind in ("out", "err"))
        script = f"PATH={self._path}; cd {self.directory} 2>/dev/null; {script}"
        pid = await self.lab.hosts[host].do("spawn", ["bash", "-c", script], "/dev/null", str(out), str(err))

        async def end() -> Said:
            while (status := await self.lab.hosts[host].do("status", pid)) is None:  # noqa: ASYNC110  # it only answers
                await asyncio.sleep(0.2)
            said = Said(status, read(out), read(err))
            if any(word in said.err for word in ("Traceback", "This is a bug", "internal error")):
                self.fault(script.partition("null; ")[2], said.err[-600:])
            return said

        return asyncio.create_task(end())

    async def type(self, host: str, *words: str) -> Said:
        try:
            async with asyncio.timeout(COMMAND_S):
                return await (await self.begin(host, f"exec {shlex.join(words)}"))
        except TimeoutError:
            self.fault(shlex.join(words), "it does not return")
            return Said(1, "", "")

    # -- what omview says

    async def job(self, home: str, name: str) -> JobView | None:
        async def find(client):
            return (await client.with_results(await client.about(name), name)).jobs

        return next((job for job in await self.lab.hosts[home].ask(find) if job.name == name), None)

    async def tasks_of(self, home: str, job: JobView) -> list[TaskView]:
        async def find(client):
            return [task async for task in client.tasks(job.id)]

        return await self.lab.hosts[home].ask(find)

    # -- what the work says

    def runs_of(self, name: str) -> list[Run]:
        found = (judge.run_of(read(path)) for path in (self.records / "marks").glob(f"{name}@*"))
        return sorted(filter(None, found), key=lambda run: run.times[0])

    def judge(self, home: str, task: Task, report: Report) -> list[Run]:
        """Compare a report with the task's marks, and return its runs."""
        runs, result = self.runs_of(task.name), read(self.path(home, f"{task.name}.result"))
        self.tasks, self.runs = self.tasks + 1, self.runs + len(runs)
        for text in judge.faults_of(task, report, runs, result, self.harm):
            zero = time.time() - time.monotonic() + self._began
            told = [f"{run.host} {run.times[0] - zero:.1f}-{run.times[-1] - zero:.1f} {run.status}" for run in runs]
            self.fault(task.name, f"{text}; omview says {tuple(report)}; its runs: {told}")
        return runs

    def same(self, name: str, got: str, wanted: str) -> None:
        if text := judge.difference(got, wanted):
            self.fault(name, text)
