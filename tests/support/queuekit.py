"""Queued jobs and lists on real engines of two cores each."""

import asyncio
import contextlib

from omcore.protocol.requests import AskBatches, SubmitBatch
from omcore.types import Resources, replace
from omcore.types.batches import SCRIPT
from tests.support.engines.kit import spec
from tests.support.waiting import WAIT_S, until

GATE = "until test -e go; do sleep 0.05; done"


async def queue(at, name, *command, cores=1, mem=0, gpus=0, **more):
    run = spec(*command or ("sleep", "600"), detach=True)
    return (await at.client.start(replace(run, name=name, queue=Resources(cores, mem, gpus), **more))).job


async def submit(at, cwd, lines, name="sweep", retries=0, at_once=0, **more):
    return (await at.client.submit(replace(spec(), name=name, cwd=str(cwd), **more), lines, retries, at_once)).job


def row(at, job):
    return next(view for view in at.node.jobs.jobs.home_views() if view.id == job)


async def runs(at, job):
    await until(lambda: row(at, job).state_word == "running")
    return job


async def waits(at, job, words):
    await until(lambda: row(at, job).state_word == "waiting" and words in row(at, job).note)
    return job


async def wait(at, job):
    async with asyncio.timeout(WAIT_S):
        return await at.client.wait(job)


async def tasks(at, job, state=None):
    return [task async for task in at.client.tasks(job, state)]


async def runs_through(at, job):
    """Wait for a list whose tasks count their runs in a file.  Only a second run may fail, and only for that."""
    await wait(at, job)
    return all(
        task.state == "done" or (task.runs > 1 and "it has added to" in task.note) for task in await tasks(at, job)
    )


async def output(at, job, number):
    """Both streams, whole."""
    data, more = [b"", b""], True
    while more:
        piece = await at.client.task_output(job, number, (*map(len, data), 0))
        data, more = [old + new for old, (_, new) in zip(data, piece.streams, strict=False)], piece.more
    return tuple(data)


def free_memory(at):
    reservations = at.node.jobs.reservations
    return reservations.admission.free(reservations.usage()).mem_bytes


async def nothing_is_reserved(*engines):
    for one in (engine.node.jobs.reservations for engine in engines):
        await until(lambda one=one: not (one.reserved() or one.admission.grants or one.admission.wants), 20)


def lines(path):
    return path.read_text().split() if path.exists() else []


async def batch(at, cwd, script, on="", output=None, time=None, **more):
    run = replace(spec(SCRIPT, on=on), cwd=str(cwd), script=f"#!/bin/sh\n{script}\n".encode(), output=output, time=time)
    return await at.client.submit_batch(SubmitBatch(run, **more))


async def batch_rows(at, **conditions):
    return [row async for row in at.client.batches(AskBatches(**conditions))]


async def batch_until(at, *states):
    rows = []
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S):
            while tuple(row.state for row in rows) != states:
                await asyncio.sleep(0.05)
                rows = await batch_rows(at)
    assert tuple(row.state for row in rows) == states
    return rows
