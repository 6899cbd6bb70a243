"""Two homes run lists while engines are killed, hosts lose power or are frozen, and links break; part of `make chaos`.

`python -m tests.chaos.lists SEED...`.  Tasks are so short that a fault meets some of them at each step.  A task may run
again only if its host has lost power, and never once its home has shown it as done.
"""

import asyncio
import random
import sys
import traceback
from collections import defaultdict

from omcore.errors import OmError
from omcore.types import Resources, RunSpec
from tests.chaos.hosts import IN_MEMORY, ChaosLab, end_on_sigterm, kill
from tests.support.waiting import until

TASKS, FAULTS, WAIT_S = 100, 4, 240
SILENT_S = 12  # so long that the others count the host as lost
ONE_WAY = {"deaf": ("input",), "mute": ("output",)}
KINDS = ("engine", "engine", "power", "link", "stop", *ONE_WAY)
ENDINGS = {"node1": ":", "node2": ": >/run/x"}
"""What a home's tasks do last, for odd seeds.  One that leaves a file in its pod shares its job with no later one."""


def runs_in(log):
    found = defaultdict(list)
    for line in log.read_text().splitlines() if log.exists() else ():
        home, number, host = line.split()
        found[home, int(number)].append(host)
    return found


async def tasks_of(host, job, state=None):
    async def read(client):
        return [task async for task in client.tasks(job, state)]

    return await host.ask(read)


async def strike(host, fault):
    if fault == "link":
        host.link(False)
        await asyncio.sleep(3)
        host.link(True)
        return
    if fault == "stop":
        with host.stopped():
            await asyncio.sleep(SILENT_S)
        return
    if fault in ONE_WAY:
        host.split("10.77.0.0/24", ONE_WAY[fault])
        await asyncio.sleep(SILENT_S)
        host.split("")
        return
    kill(pid := host.engine())
    if fault == "power":
        await host.do("reboot", IN_MEMORY)
    async with asyncio.timeout(WAIT_S):
        await host.engine_gone(pid)
    await host.serve()


async def play(lab, seed):
    """Raises AssertionError or TimeoutError; returns what was done."""
    rng, log, lists, done, story = random.Random(seed), lab.shared / f"log{seed}", {}, {}, []
    for name, ending in ENDINGS.items():
        task = "echo {0} {1} $(uname -n) >>{2}; cat; sleep 0.{3}; echo {1}; {4}".format
        lines = (task(name, n, log, n % 3, ending if seed % 2 else ":") for n in range(1, TASKS + 1))
        async with await lab.hosts[name].ready() as client:
            run = RunSpec((), "/", ("PATH=/usr/bin:/bin",))
            lists[name] = (await client.submit(run, lines, retries=1)).job  # the log is to show each run
    for step in range(FAULTS):
        await until(lambda step=step: len(runs_in(log)) > step * 2 * TASKS / (FAULTS + 1), WAIT_S, "tasks run")
        for name, job in lists.items():
            for task in await tasks_of(lab.hosts[name], job, "done"):
                done.setdefault((name, task.number), task.started)
        await asyncio.sleep(rng.random() / 4)
        story.append((victim := rng.choice(list(lab.hosts)), fault := rng.choice(KINDS)))
        await strike(lab.hosts[victim], fault)
    for name, job in lists.items():
        async with asyncio.timeout(WAIT_S), await lab.hosts[name].ready() as client:
            await client.wait(job)
            runs = runs_in(log)
            for task in await tasks_of(lab.hosts[name], job):
                *before, last = runs[name, task.number] or [None]
                assert (task.state, task.node) == ("done", last), (task, story)
                assert all((host, "power") in story for host in before), (task, before, story)
                assert done.get((name, task.number), task.started) == task.started, (task, story)
                assert (await client.task_output(job, task.number)).streams[0] == (0, b"%d\n" % task.number), task
    assert len(runs) == 2 * TASKS
    async with asyncio.timeout(WAIT_S), await lab.hosts["node3"].ready() as client:
        for node in (await client.snapshot()).nodes:  # nothing has leaked if all of each can be had
            whole = Resources(max(1, int(node.sample.cores)))
            job = (await client.start(RunSpec(("/bin/true",), "/", (), on=node.name, detach=True, queue=whole))).job
            assert (await client.wait(job)).status == 0
    await until(lambda: not any(map(lab.watch().shims, lab.hosts)), WAIT_S, "no pod is left")
    return f"{', '.join(map(' '.join, story))}; {sum(map(len, runs.values())) - len(runs)} ran again"


async def main(seeds):
    end_on_sigterm()
    async with ChaosLab() as lab:
        for seed in seeds:
            try:
                print(f"lists {seed}: {await play(lab, seed)}", flush=True)
            except AssertionError, OmError, TimeoutError:
                print(f"FAILED lists {seed}: {traceback.format_exc()}")
                for host in lab.hosts.values():
                    log = "".join(path.read_text(errors="replace") for path in host.logs())
                    print(f"{host.name}, engine {host.engine() or 'gone'}:", *log.splitlines()[-40:], sep="\n    ")
                for job in (await lab.hosts["node1"].ask(lambda client: client.snapshot())).jobs:
                    print("   ", job.name, job.home, job.node, job.state_word, job.note)
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(list(map(int, sys.argv[1:])) or range(20))))
