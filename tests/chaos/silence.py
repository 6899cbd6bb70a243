"""A list and two jobs with checkpoints finish without a person while nodes go silent; part of `make chaos`.

`python -m tests.chaos.silence SEED...`.  A judge outside of the lab looks for two running copies of the same work.
"""

import asyncio
import contextlib
import random
import sys
import threading
import time
from collections import defaultdict

import psutil

from omcore.errors import OmError
from omcore.protocol import requests
from omcore.shim import lease
from omcore.types import CheckpointPolicy, JobState, NodeState, Resources, RunSpec
from tests.chaos.hosts import IN_MEMORY, ROOT, ChaosLab, end_on_sigterm, kill
from tests.chaos.lists import ONE_WAY, tasks_of
from tests.support.waiting import until

TASKS, WAIT_S, SILENT_S = 200, 180, 20
HOME, MARK = "node1", "work-"
PASSING = ("link", "stop", "away", *ONE_WAY)
"""With "away" the home is cut off.  After these faults, one node is switched off for good."""
WAKES_S = lease.GRACE_S + 2 * lease.LOOK_S
"""A job on a paused machine may run for this long after the pause."""
COUNT = """
import os, time
log, number = open("log", "ab", 0), 0
while not os.path.exists("../stop"):
    for fd in (1, log.fileno()):
        os.write(fd, b"%d\\n" % number)
    number += 1
    time.sleep(0.1)
"""
TASK = "sh -c 'touch on-$(uname -n); while test -e hold-$(uname -n); do sleep 0.2; done; sleep $(cat pace); echo $1' "


def new_lab():
    return ChaosLab(hosts=4, settings=(f"restart_after_s = {SILENT_S}",))


class Judge(threading.Thread):
    """Notes each piece of work that two hosts run at once.  A process names its work in an argument."""

    def __init__(self, lab):
        super().__init__(daemon=True)
        self._hosts, self._over = lab.hosts, threading.Event()
        self.excused = defaultdict(float)
        self.doubles = set()

    def copies(self):
        """Return, for each piece of work, the hosts that have it and whether it runs there."""
        found = defaultdict(dict)
        for name, host in self._hosts.items():
            for process in psutil.Process(host.init).children(recursive=True):
                with contextlib.suppress(psutil.Error):
                    for work in (word for word in process.cmdline() if word.startswith(MARK)):
                        runs = process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_SLEEPING)
                        found[work][name] = found[work].get(name, False) or runs
        return found

    def _doubles(self):
        found = ((work, hosts) for work, hosts in self.copies().items())
        running = {work: [one for one in hosts if hosts[one] and not self._is_excused(one)] for work, hosts in found}
        return {(work, *hosts) for work, hosts in running.items() if len(hosts) > 1}

    def _is_excused(self, host):
        return time.monotonic() < self.excused[host]

    def run(self):
        while not self._over.wait(0.1):
            if seen := self._doubles():  # a look takes time, so it must be seen twice
                self.doubles |= seen & self._doubles()

    def stop(self):
        self._over.set()
        self.join()


class Night:
    """One run.  `play` raises AssertionError or TimeoutError."""

    def __init__(self, lab, seed):
        self.lab, self.home, self.judge = lab, lab.hosts[HOME], Judge(lab)
        self.rng, self.work, self.story = random.Random(seed), lab.shared / f"night{seed}", []
        self.jobs, self.list = [], None

    async def begin(self):
        self.work.mkdir()
        (self.work / "pace").write_text("8")
        path = ("PATH=/usr/bin:/bin",)
        async with await self.home.ready() as client:
            await self._all_up()
            cores = max(1, int((await client.snapshot()).nodes[0].sample.cores) // 2)
            for number in range(2):
                (place := self.work / str(number)).mkdir()
                command = sys.executable, "-S", "-c", COUNT, f"{MARK}job{number}"
                policy = CheckpointPolicy(10)
                spec = RunSpec(command, str(place), path, on="node2", detach=True, checkpoints=policy, restart="always")
                self.jobs.append((await client.start(spec)).job)
            lines = (f"{TASK} {MARK}{number} {number}" for number in range(1, TASKS + 1))
            self.list = (await client.submit(RunSpec((), str(self.work), path, queue=Resources(cores)), lines)).job
        self.judge.start()

    async def play(self, faults):
        await self.begin()
        try:
            for fault in faults:
                victim = self.lab.hosts[self.rng.choice([name for name in self.lab.hosts if name != HOME])]
                self.story.append(f"{victim.name} {fault}")
                await self.load(victim)
                await self._strike(victim, fault)
            (self.work / "pace").write_text("0")
            (self.work / "stop").touch()
            again = await self._compare()
        finally:
            self.judge.stop()
        assert not self.judge.doubles, (self.judge.doubles, self.story)
        await until(lambda: not any(map(self.lab.watch().shims, self.lab.hosts)), WAIT_S, "no pod is left")
        return f"{', '.join(self.story)}; {again} tasks ran again"

    async def load(self, victim):
        """Give a host a task that stays, and a job that has a checkpoint from there."""
        await self._all_up()
        (self.work / f"hold-{victim.name}").touch()
        (self.work / f"on-{victim.name}").unlink(missing_ok=True)
        job = self.rng.choice(self.jobs)
        async with asyncio.timeout(WAIT_S), await self.home.ready() as client:
            await self.home.sees(lambda view: all(one.state is JobState.RUNNING for one in view.jobs if one.id == job))
            if next(one for one in (await client.snapshot()).jobs if one.id == job).node != victim.number:
                await client.migrate(job, victim.name)
            await client.checkpoint(job)
        await until((self.work / f"on-{victim.name}").exists, WAIT_S, "a task runs there")

    async def _all_up(self):
        def all_up(view):
            return [node.state for node in view.nodes] == [NodeState.UP] * len(self.lab.hosts)

        for host in self.lab.hosts.values():
            await host.sees(all_up)

    def held(self, victim):
        return {work for work, hosts in self.judge.copies().items() if victim.name in hosts}

    async def _runs_elsewhere(self, victim, held):
        """Wait until the job of a host, and one of its tasks, run on other hosts; return those."""
        seen = set()

        def both():
            found = self.judge.copies()
            seen.update(one for one in held if any(runs and at != victim.name for at, runs in found[one].items()))
            jobs = {one for one in held if "job" in one}
            return jobs <= seen and seen - jobs

        await until(both, WAIT_S, f"the work of {victim.name} restarts")
        return seen

    async def _strike(self, victim, fault):
        held = self.held(victim)  # a task that is just starting there is not restarted, and rightly stays
        if fault == "away":
            replaced = set()
            await self._home_is_away(victim)
        elif fault == "stop":
            with victim.stopped():
                replaced = await self._runs_elsewhere(victim, held)
                self.judge.excused[victim.name] = time.monotonic() + WAKES_S
        elif fault == "off":
            kill(victim.engine())
            await victim.do("reboot", IN_MEMORY)
            replaced = await self._runs_elsewhere(victim, held)
        else:
            victim.split("10.77.0.0/24", ONE_WAY.get(fault, ("input", "output")))
            replaced = await self._runs_elsewhere(victim, held)
            victim.split("")
        await until(lambda: not replaced & self.held(victim), WAIT_S, "the old copies are killed")
        (self.work / f"hold-{victim.name}").unlink()

    async def _home_is_away(self, victim):
        logs = [self.work / str(number) / "log" for number in range(2)]
        away = [log for log, job in zip(logs, ("job0", "job1"), strict=True) if MARK + job in self.held(victim)]
        self.home.link(False)
        await asyncio.sleep(SILENT_S + 5)
        size = away[0].stat().st_size
        await until(lambda: away[0].stat().st_size > size, 5, "the job runs on without its home")
        self.home.link(True)

    async def _compare(self):
        async with asyncio.timeout(WAIT_S), await self.home.ready() as client:
            was_paused = any(line.endswith(" stop") for line in self.story)
            for number, job in enumerate(self.jobs):
                await self.home.sees(
                    lambda view, job=job: any(one.id == job and one.status is not None for one in view.jobs)
                )
                if (ended := await client.wait(job)).status:
                    assert (was_paused, "old copy" in ended.note) == (True, True), (ended, self.story)
                    continue
                said = [item.data async for item in client.logs(job, False) if isinstance(item, requests.Output)]
                log = (self.work / str(number) / "log").read_bytes()
                assert log == b"".join(b"%d\n" % line for line in range(log.count(b"\n"))), self.story
                assert b"".join(said) == log, self.story
            await client.wait(self.list)
            tasks = await tasks_of(self.home, self.list)
            for task in tasks:
                assert (await client.task_output(self.list, task.number)).streams[0] == (0, b"%d\n" % task.number), task
                assert task.state == "done" or (was_paused and "old copy" in task.note), (task, self.story)
                assert (task.runs > 1) == ("silence" in task.note), task
        assert len(tasks) == TASKS
        return sum(task.runs > 1 for task in tasks)

    async def ignore_leases(self, victim):
        """Break the freeze of a host that is cut off, to see that the judge can fail."""
        await self.begin()
        try:
            await self.load(victim)
            victim.split("10.77.0.0/24")
            for path in victim.root.glob(f"{ROOT[1:]}/run/omview/**/pod.lock"):
                with path.open("r+b") as lock:
                    lease.write_deadline(lock.fileno(), lease.FOREVER)
            await until(lambda: self.judge.doubles, WAIT_S, "the judge sees two copies")
        finally:
            self.judge.stop()


async def play(seed):
    async with new_lab() as lab:
        night = Night(lab, seed)
        try:
            return await night.play([*night.rng.sample(PASSING, len(PASSING)), "off"])
        except (AssertionError, OmError, TimeoutError) as error:
            view = await lab.hosts[HOME].ask(lambda client: client.snapshot())
            rows = [f"{job.name} on {job.node}: {job.state_word}, {job.note}" for job in view.jobs if not job.end]
            events = [f"{event.subject}: {event.text}" for event in view.events[:12]]
            raise AssertionError("\n    ".join((f"{error!r} after {night.story}", *rows, *events))) from error


async def main(seeds):
    end_on_sigterm()
    for seed in seeds:
        try:
            print(f"silence {seed}: {await play(seed)}", flush=True)
        except AssertionError as error:
            print(f"FAILED silence {seed}: {error}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(list(map(int, sys.argv[1:])) or range(3))))
