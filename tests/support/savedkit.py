"""A job without checkpoints that evaluates each line of its input."""

import sys

from omcore.protocol.requests import ResumeFile, Save
from omcore.types import replace
from tests.support.engines.kit import attached, spec
from tests.support.recoverykit import STEPPER, Job
from tests.support.waiting import until


async def start(at, cwd, setup="", name="sim", **more):
    run = replace(spec(sys.executable, "-S", "-c", STEPPER.format(setup=setup)), name=name, cwd=str(cwd), **more)
    stream = at.client.run(run)
    job = Job(at, await attached(stream))
    job.stream = stream
    await until(lambda: job.lines)
    return job


async def save(job, path, **wish):
    return await job.at.client.save(Save(job.id, str(path), **wish))


async def resume(at, path, **wish):
    view = await at.client.resume_file(ResumeFile(str(path), **wish))
    job = Job(at, view.job)
    job.note = view.note
    return job


async def kill(job):
    await job.at.client.signal(job.id, 9)
    await until(job.home.ended.is_set)


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.suffix != ".undo"}
