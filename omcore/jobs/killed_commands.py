"""Kills a job whose `omview run` was killed, as the plain command would have been.

A closed connection does not prove that: the command connects again after a restart of the engine.  So the engine
watches the command's process.  One that runs in a job on another node cannot be watched.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator

from omcore.host.linux import systemd
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.runtime.control_socket import Channel


@contextlib.contextmanager
def watched(jobs: Jobs, job: HomeJob, command: Channel) -> Iterator[None]:
    """Kill the job if the command dies within this block, which ends when the command has been told to exit."""
    watch = jobs.context.spawn(_kill_after(jobs, job, command.pid))
    try:
        yield
    finally:
        if not command.gone:  # a dying process closes its connection before it has ended
            watch.cancel()


async def _kill_after(jobs: Jobs, job: HomeJob, pid: int) -> None:
    if not await _ends_first(pid, job):
        return
    if job.suspended or job.streams.family.root_end:  # the command returns by itself when the first process has ended
        return
    if not (jobs.going_down or await asyncio.to_thread(systemd.ends_programs)):  # else the job may be leaving
        jobs.signal_all(job, signal.SIGKILL)


async def _ends_first(pid: int, job: HomeJob) -> bool:
    """Wait until a process or the job has ended, and return whether the job still runs."""
    try:
        process = os.pidfd_open(pid)
    except ProcessLookupError:
        return job.end is None
    except OSError:
        return False  # it is in a namespace that the engine does not see
    loop, has_exited = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(process, has_exited.set)
    waits = [asyncio.create_task(event.wait()) for event in (has_exited, job.ended)]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
        loop.remove_reader(process)
        os.close(process)
    return job.end is None
