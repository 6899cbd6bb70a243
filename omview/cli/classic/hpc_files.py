"""What the files of /proc/hpc hold, and what writing to them does."""

from __future__ import annotations

import errno
import os

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.host.linux.proc import tree
from omcore.protocol.requests import Local
from omview.cli.classic.arguments import node_of, number
from omview.cli.classic.figures import FIGURES, FLAGS, figure, is_locked, jobs_by_pid, where
from omview.cli.classic.jobs import destination, meant, plan_of
from omview.cli.classic.mosctl import speed_words

EMPTYING = {"bring": "lstay", "expel": "block"}
"""The admin files that move jobs, each with the setting that it turns on."""
NODE_FILES = dict.fromkeys(FIGURES, 0o444)
ADMIN_FILES = {"mospe": 0o444, "version": 0o444, **dict.fromkeys((*FLAGS, *EMPTYING, "speed"), 0o644)}
PROCESS_FILES = {"where": 0o400, "nmigs": 0o400, "cantmove": 0o400, "lock": 0o600, "goto": 0o200}
"""File names and modes. Per-process files are private, because requests run with the mounting user's rights."""


def node_value(here: Local, node: str, name: str) -> object:
    """Return the content of nodes/ID/NAME."""
    return figure(node_of(here.view, node), name)


def admin_value(here: Local, name: str) -> object:
    """Return the content of admin/NAME."""
    me = node_of(here.view)
    settings = me.info.settings
    return {
        "mospe": me.number,
        "version": f"omview {me.info.version}",
        "speed": figure(me, "speed"),
        **{flag: int(getattr(settings, flag)) for flag in FLAGS},
        "bring": int(settings.lstay and not me.sample.jobs_away),
        "expel": int(settings.block and not me.sample.jobs_guest),
    }[name]


def process_value(here: Local, pid: int, name: str) -> object:
    """Return the content of PID/where, PID/nmigs or PID/lock."""
    job = jobs_by_pid(here).get(pid)
    return {"where": where(job), "nmigs": job.moves, "lock": int(is_locked(job))}[name] if job else 0


async def cantmove(client: Client, pid: int) -> str:
    """Return a line for each reason why a process cannot move."""
    try:
        plan = await plan_of(client, meant(await client.local(jobs=True), str(pid)))
    except Refused as error:
        return f"refused: {error.text}"
    return "\n".join(clean(f"{check.code}: {check.text}", 1000) for check in plan.checks if check.fatal)


async def write_admin(client: Client, name: str, word: str) -> None:
    """Carry out `echo WORD > admin/NAME`."""
    me = str((await client.local()).view.number)
    if name == "speed":
        await client.set_node(me, speed_words(word))
    elif not number(word, name, 0, 1):
        await client.set_node(me, (EMPTYING.get(name, name), "off"))
    elif name in FLAGS:
        await client.set_node(me, (name, "on"))
    elif [view async for view in client.drain_node(me, name)][-1].staying:
        raise OSError(errno.EBUSY, "jobs stay")


async def write_lock(client: Client, pid: int, word: str) -> None:
    """Carry out `echo WORD > PID/lock`.  A process that is not a job has no lock to set."""
    locked = number(word, "lock", 0, 1)
    job = jobs_by_pid(await client.local(jobs=True)).get(pid)
    if job is None:
        if locked:
            raise OSError(errno.EOPNOTSUPP, "no job")
        return
    if locked or job.wishes.moves_hour == 0:
        await client.set_job(job.id, ("max-moves", "0" if locked else "any"))
    if job.locked and not locked:
        await client.lock(job.id, False)


async def write_goto(client: Client, pid: int, word: str, writer: int) -> None:
    """Carry out `echo WORD > PID/goto`; `writer` is the process that waits for it."""
    here = await client.local(jobs=True)
    what = meant(here, str(pid))
    to = await destination(client, here, what, word)
    if to is None:
        return
    if {writer, os.getpid()} & set(tree(pid)):  # neither can be frozen before this write has ended
        raise OSError(errno.EDEADLK, "it waits for its own move")
    result = await (client.adopt(what, str(to)) if isinstance(what, int) else client.migrate(what.id, str(to)))
    if not result.ok:
        raise Refused(result.error)
