"""Tracks which process is the deputy of which job, and recovers interrupted adoptions at startup.

An adoption is rolled back from its stored record, unless the kernel shows that the deputy is in place.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import signal
import time
from pathlib import Path

import msgspec

from omcore.adoption.deputy_program import job_behind
from omcore.common.engine_socket import DEPUTIES
from omcore.common.file_server import bounded, deferred
from omcore.common.stored import replace_file
from omcore.errors import PodError, RemoteProtocolError
from omcore.handoff.records import FIRST
from omcore.host.linux import procfs, systemd
from omcore.host.linux.proc import read_bytes, stat
from omcore.jobs.home.dependence import has_left_drained_home
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.pods.control.pod import Pod
from omcore.preflight.preflight import DEPUTY as PART_DEPUTY
from omcore.protocol.codec import from_json, to_json
from omcore.protocol.frames import ALONE
from omcore.types import JobId, replace

log = logging.getLogger(__name__)

ADOPTED = "adopted"
TRACED_S = 10.0


class Adopted(msgspec.Struct, frozen=True):
    """The stored record of an adoption: the process that is the deputy, or is to become it."""

    pid: int
    start: int  # clock ticks since boot, to detect a reused PID
    in_place: bool = False
    boot: str = ""  # the boot in which the deputy was started
    nice: int | None = None  # of the program at its adoption


class DeputyRegistry:
    """The deputies of the jobs whose home is this node."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._deputies: dict[JobId, Adopted] = {}
        self._stopped: set[JobId] = set()  # whose deputy was stopped by a signal that nobody can catch
        self._reniced: set[JobId] = set()
        self._watched: dict[JobId, int] = {}

    # -- lookup

    @property
    def socket(self) -> Path:
        """The path of the socket on which deputies connect to the engine."""
        return self._context.paths.runtime / DEPUTIES

    def job_of(self, pid: int) -> JobId | None:
        """Return the job whose deputy this process is."""
        for job, adopted in self._deputies.items():
            if adopted.pid == pid and (now := stat(pid)) is not None and now.start == adopted.start:
                return job
        return None

    def pids(self) -> dict[int, JobId]:
        """Return the job of each deputy, by PID."""
        return {adopted.pid: job for job, adopted in self._deputies.items()}

    def in_place(self, job: JobId, adopted: Adopted) -> None:
        """Register a process as the job's deputy: store the record, serve it, and watch for its death."""
        self._deputies[job] = adopted
        try:
            self.write(job, adopted)
        except OSError as error:  # the next engine recognises the deputy from the process itself
            log.warning("deputy not written down job=%s error=%s", job[:8], error)
        try:
            descriptor = os.pidfd_open(adopted.pid)
        except OSError:
            self._died(job)
            return
        now = stat(adopted.pid)
        if now is None or now.start != adopted.start:
            os.close(descriptor)
            self._died(job)
            return
        self._watched[job] = descriptor
        self._jobs.homes[job].streams.descriptors.has_deputy = True
        asyncio.get_running_loop().add_reader(descriptor, self._died, job)

    def _died(self, job: JobId) -> None:
        """Handle the exit of a deputy.  If its program has not ended, the deputy was killed, so kill the job too."""
        self._unwatch(job)
        self._deputies.pop(job, None)
        self._stopped.discard(job)
        self._reniced.discard(job)
        deferred((self._jobs.homes_store.root / job / ADOPTED).unlink)(missing_ok=True)
        home = self._jobs.homes.get(job)
        if home is not None:
            home.streams.descriptors.has_deputy = False
        if home is not None and home.end is None and home.streams.family.root_end is None:
            self._context.spawn(self._kill_job(home))

    async def _kill_job(self, home: HomeJob) -> None:
        """Kill the job of a killed deputy, unless the machine is shutting down or has been drained of it."""
        if has_left_drained_home(home) or await asyncio.to_thread(systemd.ends_programs):
            return
        self._context.cluster.event("killed", home.meta.name, "its deputy was killed, so the job is killed too")
        home.signal(signal.SIGKILL)

    def _unwatch(self, job: JobId) -> None:
        descriptor = self._watched.pop(job, -1)
        if descriptor >= 0:
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)

    def tick(self) -> None:
        """Pass on what a deputy cannot report: SIGSTOP, and a new nice value.  Called once a second."""
        for job, adopted in tuple(self._deputies.items()):
            home, now = self._jobs.homes.get(job), stat(adopted.pid)
            if home is None or home.end is not None or now is None:
                continue
            if job in self._reniced or adopted.nice not in (None, now.nice):
                self._reniced.add(job)
                home.streams.descriptors.tell_nice(now.nice)
            if now.state != "T":
                self._stopped.discard(job)  # the deputy reports its own SIGCONT
            elif job not in self._stopped and not home.streams.stopped:
                self._stopped.add(job)
                home.signal(signal.SIGSTOP | (ALONE if _witness_runs(adopted.pid) else 0))

    def stopped_itself(self, job: JobId) -> bool:
        """Return whether the job was stopped because its deputy was, and not the other way round."""
        return job in self._stopped

    def close(self) -> None:
        """Stop watching the deputies, which then wait for the next engine."""
        for job in tuple(self._watched):
            self._unwatch(job)

    # -- a starting engine

    async def recover(self) -> None:
        """Finish or roll back interrupted adoptions.  Must run before records and journals are read."""
        for path in sorted(self._jobs.homes_store.root.glob(f"*/{ADOPTED}")):
            job = JobId(path.parent.name)
            try:
                adopted = from_json(path.read_bytes(), Adopted)
            except (OSError, RemoteProtocolError) as error:
                log.error("adoption unreadable job=%s error=%s", job[:8], error)
                continue
            if adopted.in_place or await asyncio.to_thread(is_deputy_in_place, adopted.pid, adopted.start, job):
                self._deputies[job] = replace(adopted, in_place=True)
            else:
                await self._roll_back(job, adopted)

    def recovered(self) -> None:
        """Start watching the deputies, once their jobs have been loaded."""
        for job, adopted in tuple(self._deputies.items()):
            home = self._jobs.homes.get(job)
            if home is None:
                del self._deputies[job]
                continue
            home.launching = False
            if adopted.boot == self._jobs.incarnation.decode():
                self.in_place(job, adopted)
            else:  # it went down with the machine, and the job runs on elsewhere
                del self._deputies[job]
                (self._jobs.homes_store.directory(job) / ADOPTED).unlink(missing_ok=True)

    async def _roll_back(self, job: JobId, adopted: Adopted) -> None:
        """Roll back an adoption: discard the copy.  Its holder has resumed the original program."""
        with contextlib.suppress(PodError):
            pod = await Pod.find(self._jobs.records.directory(job, FIRST), lambda event: None)
            if pod is not None:
                await pod.retire()
        self._jobs.records.drop(job)
        await asyncio.to_thread(shutil.rmtree, self._jobs.records.images(job, FIRST), True)
        self._jobs.homes_store.forget(job)
        log.info("adoption taken back job=%s pid=%d", job[:8], adopted.pid)

    @bounded
    def write(self, job: JobId, adopted: Adopted) -> None:
        """Store the record of an adoption; raises OSError."""
        replace_file(self._jobs.homes_store.directory(job) / ADOPTED, to_json(adopted), sync=False)


def _witness_runs(deputy: int) -> bool:
    """Return whether a stopped deputy's process group goes on: see `host/injected/witness.c`."""
    return any((child := stat(pid)) is not None and child.state in "RS" for pid in procfs.children(deputy))


def is_deputy_in_place(pid: int, start: int, job: JobId) -> bool:
    """Return whether a process has become this job's deputy.  Blocks while the process is still traced."""
    until = time.monotonic() + TRACED_S
    while True:
        now = stat(pid)
        if now is None or now.start != start:
            return False
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            exe = os.readlink(f"/proc/{pid}/exe")
            traced = procfs.status(pid)["TracerPid"] != "0"
        except OSError:
            return False
        if job_behind(exe) == job:
            return True
        if job.encode() in words and words[0] == PART_DEPUTY.encode():
            return True
        if not traced or time.monotonic() > until:
            return False
        time.sleep(0.01)


def part_behind(pid: int) -> JobId | None:
    """Return the id of the part that a deputy stands in for, as claimed by the command line of this PID."""
    words = (read_bytes(f"/proc/{pid}/cmdline", 256) or b"").decode(errors="replace").split("\0")
    return JobId(words[1]) if len(words) > 1 and words[0] == PART_DEPUTY and valid_job_id(words[1]) else None
