"""The kinds of work in a night.  Each starts itself as a user would, and is judged after the night."""

from __future__ import annotations

import asyncio

from omcore.protocol import requests
from omcore.types import JobView
from tests.chaos.night.judge import Report, Task
from tests.chaos.night.site import Said, Site, read

GUESTS = ("node3", "node4")


class Work:
    """Something that a user leaves at a home.  `struck`: a fault may meet the command that starts it."""

    def __init__(self, site: Site, name: str, home: str, struck: bool = False) -> None:
        self.site, self.rng, self.name, self.home, self.struck = site, site.rng, name, home, struck
        self.accepted = True
        self.command: asyncio.Task[Said] | None = None  # that stays in the foreground

    async def start(self) -> None:
        raise NotImplementedError

    async def judge(self) -> None:
        raise NotImplementedError

    async def submit(self, *words: str) -> str:
        said = await self.site.type(self.home, *words)
        self.accepted &= not said.status
        if said.status and not self.struck:
            self.site.fault(self.name, f"it was refused: {said.err}")
        return said.out.strip()

    async def run(self, *words: str, name: str = "") -> None:
        await self.submit("omview", "run", "-d", "--no-tty", "--name", name or self.name, *words)

    async def found(self, name: str = "") -> JobView | None:
        job = await self.site.job(self.home, name or self.name)
        if job is None and self.accepted:
            self.site.fault(name or self.name, "omview has forgotten it")
        return job

    async def logs(self, name: str) -> str:
        return (await self.site.type(self.home, "omview", "logs", name)).out

    def write_list(self, commands) -> str:
        self.site.path(self.home, f"{self.name}.txt").write_text("".join(f"{command}\n" for command in commands))
        return f"{self.name}.txt"

    async def judge_job(self, task: Task) -> JobView | None:
        if job := await self.found(task.name):
            self.site.judge(self.home, task, Report(job.status == 0, job.status, job.note))
            if job.status == 0:
                self.site.same(task.name, await self.logs(task.name), task.output)
        return job


class List(Work):
    count, longest_s = 8, 5

    async def start(self) -> None:
        rng = self.rng
        retries, self.to_files = int(rng.random() < 0.5), rng.random() < 0.4
        self.tasks = [
            Task(f"{self.name}.{n}", rng.randint(0, self.longest_s), rng.choice([*"000000003", "once"]), 0, retries)
            for n in range(1, self.count + 1)
        ]
        more = ["--retries", "1"] * retries + ["--output", f"{self.name}.%a.out"] * self.to_files
        more += rng.choice([[], [], ["-j", "3"], ["--time", "1h"]])
        await self.run("--each", self.write_list(task.command for task in self.tasks), *self.options(more))

    def options(self, drawn: list[str]) -> list[str]:
        return drawn

    async def judge(self) -> None:
        if (job := await self.found()) is None:
            return
        told = await self.site.tasks_of(self.home, job)
        for task, view in zip(self.tasks, told, strict=True):
            self.site.judge(self.home, task, Report(view.state == "done", view.status, view.note))
            if view.state == "done" and self.to_files:
                self.site.same(task.name, read(self.site.path(self.home, f"{task.name}.out")), task.output)
        if (job.status == 0) != all(view.state == "done" for view in told):
            self.site.fault(self.name, f"its status {job.status} does not agree with its tasks")
        if not self.to_files and all(view.status in (0, 3, 5) for view in told):
            self.site.same(self.name, await self.logs(self.name), "".join(task.output for task in self.tasks))


class Short(List):
    count, longest_s = 40, 0


class Few(List):
    """Gives a fault that waits at a step of a start or an end something to meet."""

    count, longest_s = 6, 0


class Series(Few):
    """Tasks share a job only while others wait, and only if they have neither a time limit nor a file for output."""

    count = 10

    def options(self, drawn: list[str]) -> list[str]:
        self.to_files = False
        return ["-j", "1", *["--retries", "1"] * self.tasks[0].retries]


class Checkpointed(Work):
    steps = 30

    async def start(self) -> None:
        where = self.rng.choice(list(self.site.lab.hosts))
        options = ("--on", where, "--checkpoint", "5s", "--restart", "always")
        await self.run(*options, "--", "./ledger", self.name, str(self.steps))

    async def judge(self) -> None:
        if job := await self.found():
            steps = len(read(self.site.path(self.home, f"{self.name}/ledger")).split())
            is_early = steps < 15 and self.site.harm.losses  # it may have had no checkpoint yet
            await self.judge_ledger(self.name, Report(job.status == 0, job.status, job.note), bool(is_early))

    async def judge_ledger(self, name: str, report: Report, may_be_lost: bool) -> None:
        site, numbers = self.site, range(1, self.steps + 1)
        site.tasks += 1
        if report.done:
            files = {path.name: read(path) for path in site.path(self.home, name).iterdir()}
            wanted = {"count": f"{self.steps}\n", "ledger": "".join(f"{n}\n" for n in numbers)}
            if files != wanted | {f"part.{n}": f"{n}\n" for n in numbers[-3:]}:
                site.fault(name, f"done with the files {files}")
            site.same(name, await self.logs(name), Task(name, self.steps).output)
        elif not (may_be_lost or name in site.harm.killed or ("old copy" in report.note and site.harm.returns)):
            site.fault(name, f"lost although it has checkpoints: {tuple(report)}")


class CheckpointedList(Checkpointed):
    steps = 16

    async def start(self) -> None:
        commands = (f"./ledger {self.name}.{n} {self.steps}" for n in (1, 2))
        await self.run("--checkpoint", "5s", "--retries", "1", "--each", self.write_list(commands))

    async def judge(self) -> None:
        for view in await self.site.tasks_of(self.home, job) if (job := await self.found()) else ():
            report = Report(view.state == "done", view.status, view.note)
            await self.judge_ledger(f"{self.name}.{view.number}", report, may_be_lost=False)


class Chain(Work):
    async def start(self) -> None:
        self.first = Task(self.name, 10, self.rng.choice("003"), reruns=False)
        self.second = Task(f"{self.name}b", 2, reruns=False)
        await self.run("-q", "--", *self.first.command.split())
        await self.run("--after", self.name, "--", *self.second.command.split(), name=self.second.name)

    async def judge(self) -> None:
        first, following = await self.judge_job(self.first), self.site.runs_of(self.second.name)
        if first and first.status == 0:
            await self.judge_job(self.second)
        ends = [run.times[-1] for run in self.site.runs_of(self.name) if run.status == 0]
        if following and not (first and first.status == 0 and ends and ends[-1] <= following[0].times[0]):
            self.site.fault(self.second.name, "it ran before the job that it waits for had succeeded")


class Timed(Work):
    limit_s = 15

    async def start(self) -> None:
        self.task = Task(self.name, 900, reruns=False)
        where = self.rng.choice(list(self.site.lab.hosts))
        await self.run("--on", where, "--time", f"{self.limit_s}s", "--", *self.task.command.split())

    async def judge(self) -> None:
        job, runs = await self.found(), self.site.runs_of(self.name)
        if job and job.timed_out and job.status == 124 and len(runs) == 1:
            if runs[0].times[-1] - runs[0].times[0] < self.limit_s / 2 and not self.site.harm.met(runs[0]):
                self.site.fault(self.name, f"it was out of time after {len(runs[0].times) - 1} steps")
        else:
            await self.judge_job(self.task)


class Talkative(Work):
    async def start(self) -> None:
        self.task = Task(self.name, 30, lines=6000, reruns=False)
        await self.run("--on", self.rng.choice(GUESTS), "--", *self.task.command.split())

    async def judge(self) -> None:
        await self.judge_job(self.task)


class Array(Work):
    count, steps, options = 4, 3, ()

    async def start(self) -> None:
        reruns = "--no-requeue" not in self.options
        self.tasks = [Task(f"{self.name}.{n}", self.steps, reruns=reruns) for n in range(1, self.count + 1)]
        line = f"./task {self.name}.$SLURM_ARRAY_TASK_ID {self.steps} 0 0"
        words = ("-J", self.name, "-a", f"1-{self.count}", "-o", f"{self.name}.%a.out", *self.options)
        await self.submit("sbatch", *words, "--wrap", line)

    async def judge(self) -> None:
        async def ask(client):
            return [row async for row in client.batches(requests.AskBatches(labels=(self.name,)))]

        rows = await self.site.lab.hosts[self.home].ask(ask)
        if len(rows) != self.count and (rows or self.accepted):
            self.site.fault(self.name, f"omview knows {len(rows)} of its tasks")
        for task, row in zip(self.tasks, rows, strict=False):
            view = await self.site.tasks_of(self.home, await self.site.job(self.home, f"{self.name}-{row.number}"))
            self.site.judge(self.home, task, Report(row.state == "done", row.status, view[row.task - 1].note))
            if row.state == "done":
                self.site.same(task.name, read(self.site.path(self.home, f"{task.name}.out")), task.output)


class NoRequeue(Array):
    count, steps, options = 3, 8, ("--no-requeue",)


class FewWithoutRequeue(NoRequeue):
    count, steps = 4, 0


class Parent(Work):
    """A job that queues two others, and waits for them."""

    async def start(self) -> None:
        self.children = [Task(f"{self.name}c{n}", 4, reruns=False) for n in (1, 2)]
        starts = (f"omview run -dq --name {one.name} -- {one.command} || exit 9; sleep 6" for one in self.children)
        script = f"{'; '.join(starts)}; omview wait {' '.join(one.name for one in self.children)}"
        await self.run("--on", self.rng.choice(list(self.site.lab.hosts)), "--", "sh", "-c", script)

    async def judge(self) -> None:
        job = await self.found()
        for task in self.children:
            if job and job.status == 0:
                self.site.judge(self.home, task, Report(True, 0))
            elif await self.site.job(self.home, task.name):
                await self.judge_job(task)


class Parts(Work):
    """A shell that takes no notice of how its child ends.  The night may move the child as a part."""

    async def start(self) -> None:
        self.task = Task(f"{self.name}p", 30, reruns=False)
        await self.run("--", "bash", "-c", f"{self.task.command} >{self.name}.out & echo $! >{self.name}.pid; wait")

    async def judge(self) -> None:
        if job := await self.found():
            self.site.judge(self.home, self.task, Report(job.status == 0, job.status, job.note))
            if job.status == 0:
                self.site.same(self.name, read(self.site.path(self.home, f"{self.name}.out")), self.task.output)


class Adopted(Work):
    async def start(self) -> None:
        self.task = Task(self.name, 30, reruns=False)
        script = f"{self.task.command} >{self.name}.out 2>&1 & pid=$!; sleep 1"
        self.command = await self.site.begin(
            self.home, f"{script}; omview migrate $pid {self.rng.choice(GUESTS)}; wait $pid"
        )

    async def judge(self) -> None:
        said = await self.command
        self.site.judge(self.home, self.task, Report(said.status == 0, said.status, said.err[-300:]))
        if said.status == 0:
            self.site.same(self.name, read(self.site.path(self.home, f"{self.name}.out")), self.task.output)


class Foreground(Work):
    async def start(self) -> None:
        self.tasks = [Task(f"{self.name}.{n}", self.rng.choice((0, 0, 0, 5))) for n in range(1, 25)]
        path = self.write_list(task.command for task in self.tasks)
        self.command = await self.site.begin(self.home, f"exec omview run -j 2 --each {path}")

    async def judge(self) -> None:
        said, failed = await self.command, read(self.site.path(self.home, f"{self.name}.txt.failed")).splitlines()
        if said.status < 0:  # its host has lost power
            return
        if bool(said.status) != bool(failed):
            self.site.fault(self.name, f"its status is {said.status}, with {len(failed)} failed lines")
        for task in self.tasks:
            note = "; ".join(line for line in said.err.splitlines() if task.command in line) or said.err[-300:]
            runs = self.site.judge(self.home, task, Report(task.command not in failed, None, note))
            printed = "".join(line for line in said.out.splitlines(True) if line.startswith(f"{task.name} "))
            if task.command not in failed:
                self.site.same(task.name, printed if len(runs) == 1 else printed[-len(task.output) :], task.output)


ALWAYS = (Checkpointed, List)
OTHERS = (
    *(Checkpointed, CheckpointedList, List, Short, Chain, Timed, Talkative),
    *(Array, NoRequeue, Parent, Parts, Adopted, Foreground),
)
