"""`migrate`, `moskillall` and `mosbestnode`."""

from __future__ import annotations

import os
import signal

from omcore.client import Client
from omcore.errors import Refused
from omcore.host.linux.user_name import user_name
from omcore.protocol.requests import Local
from omcore.types import JobView, MovePlan
from omview.cli.classic.arguments import Misuse, is_number, local, node_of, number, omview, options
from omview.cli.classic.figures import ENDED, jobs_by_pid
from omview.cli.connect import with_client
from omview.cli.find import SHORT_ID, find_job

GONE = ("freeze", "continue", "chkstop", "chkexit")
WORTH = 1.05
"""The minimum speedup for which `balance` moves a program."""


def migrate(words: list[str]) -> int:
    """Move a process or a job, and wait until it has arrived."""
    if len(words) != 2:
        raise Misuse("a process and a place are needed")
    if words[1] in GONE:
        raise Refused(f"There is no {words[1]}. Instead: omview checkpoint JOB; omview kill -s STOP|CONT|TERM JOB")
    if words[1] == "checkpoint":
        job = jobs_by_pid(local(jobs=True)).get(int(words[0])) if is_number(words[0]) else None
        return omview("checkpoint", "--", job.id if job else words[0].removeprefix("-j"))

    async def ask(client: Client) -> tuple[JobView | int, int | None]:
        here = await client.local(jobs=True)
        what = meant(here, words[0])
        return what, await destination(client, here, what, words[1])

    what, to = with_client(ask)
    if to is None:
        print(f"{words[0]} stays: {'no node is better' if words[1] == 'balance' else 'it is there already'}")
        return 0
    return omview("migrate", str(what) if isinstance(what, int) else what.id, str(to))


def meant(here: Local, word: str) -> JobView | int:
    """Resolve an argument to a job if it names one or is its stand-in's PID, otherwise to a PID. Raises OmError."""
    if not is_number(word) or len(word) >= SHORT_ID:
        return find_job(here.view, word.removeprefix("-j"))
    pid = int(word)
    if not os.path.exists(f"/proc/{pid}"):
        raise Refused(f"There is no process {pid}.", "mps ax lists those of this machine; omview jobs lists all jobs")
    return jobs_by_pid(here).get(pid, pid) if pid in here.stand_ins else pid


async def plan_of(client: Client, what: JobView | int) -> MovePlan:
    """Ask where a job or process could go."""
    return await (client.plan_process(what) if isinstance(what, int) else client.plan(what.id))


async def destination(client: Client, here: Local, what: JobView | int, word: str) -> int | None:
    """Resolve `word` to the destination node of a job or process; None if it should stay. Raises OmError."""
    job = jobs_by_pid(here).get(what) if isinstance(what, int) else what
    now, home = (job.node, job.home) if job else (here.view.number, here.view.number)
    if word not in ("balance", "-1", "out"):
        to = home if word in ("home", "0") else node_of(here.view, word).number
        return None if to == now else to
    plan = await plan_of(client, what)
    if fatal := next((check for check in plan.checks if check.fatal), None):
        raise Refused(f"{plan.name} cannot move: {fatal.text}.", fatal.hint, code=fatal.error_code)
    speeds = {node.number: node.sample.speed for node in here.view.nodes}
    shares = {one.node: speeds.get(one.node, 1.0) / max(1.0, one.load_with) for one in plan.targets}
    best = next((one.node for one in plan.targets if one.ok), None)
    if word != "out":
        return best if best is not None and shares[best] > WORTH * shares[plan.source] else None
    if best is None:
        raise Refused(f"No other node takes {plan.name}.", f"omview can-move {plan.pid or plan.name} says why")
    return best


def moskillall(words: list[str]) -> int:
    """Send a signal to the caller's jobs whose home is here, or to the named ones."""
    jobs = [word[2:] for word in words if word.startswith("-J")]
    signals = [word for word in words if not word.startswith("-J")] or ["-TERM"]
    name = signals[0][1:].upper().removeprefix("SIG")
    known = is_number(name) or f"SIG{name}" in signal.Signals.__members__
    if len(signals) > 1 or not signals[0].startswith("-") or not known:
        raise Misuse("it takes one signal, such as -9 or -HUP")
    if not jobs:
        view = local(jobs=True).view
        own = [job for job in view.jobs if job.home == view.number and job.user == user_name(os.getuid())]
        jobs = [job.id for job in own if job.state not in ENDED and not job.part_of]
    if not jobs:
        raise Refused("No job of yours was started on this node.", "omview jobs lists those of all nodes")
    return omview("kill", f"--signal={name}", "--", *jobs)


def mosbestnode(words: list[str]) -> None:
    """Print the name of the best node, or with -n its number."""
    given = options(words, "nm:")
    megabytes = number(given.get("-m", "0"), "-m")
    found = with_client(lambda client: client.best(megabytes << 20))
    if not found:
        raise Refused(f"No node takes a job of {megabytes} MB now.", "omview nodes shows what they have")
    print(found[0].node if "-n" in given else found[0].name)
