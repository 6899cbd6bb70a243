"""The deputies that stand here: which process for which job, whether it still stands, and what a starting engine finds.

What an adoption writes before it freezes anything says how to go back; whether the deputy is in place, which the
kernel knows, says whether to.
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

from omcore.adoption.deputy_program import DEPUTY
from omcore.cluster.protocol.codec import from_json, to_json
from omcore.common.file_server import bounded, deferred
from omcore.common.stored import replace_file
from omcore.errors import PodError, RemoteProtocolError
from omcore.host.linux import freezer, procfs, systemd
from omcore.host.linux.proc import read_bytes, stat
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.moves.preflight.preflight import DEPUTY as SMALL
from omcore.moves.state_machine.records import FIRST
from omcore.pods.control.pod import Pod
from omcore.types import JobId, replace

log = logging.getLogger(__name__)

ADOPTED = "adopted"
SOCKET = "deputies.sock"
TRACED_S = 10.0


class Adopted(msgspec.Struct, frozen=True):
    """Written at home for a job that was adopted: where its deputy stands, and how to go back while it does not yet."""

    pid: int
    start: int  # clock ticks since boot: another process with this PID is another process
    place: str = ""  # the cgroup in which it is frozen
    back: tuple[tuple[int, str], ...] = ()
    in_place: bool = False
    boot: str = ""  # the run of the machine in which it stands; "": not known


class DeputyRegistry:
    """The deputies of this node's homes."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._standing: dict[JobId, Adopted] = {}
        self._stopped: set[JobId] = set()  # whose deputy was stopped by a signal that nobody can catch
        self._watched: dict[JobId, int] = {}

    # -- who stands where

    @property
    def socket(self) -> Path:
        """Where deputies find their engine."""
        return self._context.paths.runtime / SOCKET

    def job_of(self, pid: int) -> JobId | None:
        """The job whose deputy this process is."""
        for job, adopted in self._standing.items():
            if adopted.pid == pid and (now := stat(pid)) is not None and now.start == adopted.start:
                return job
        return None

    def pids(self) -> dict[int, JobId]:
        """All deputies, each with its job."""
        return {adopted.pid: job for job, adopted in self._standing.items()}

    def in_place(self, job: JobId, adopted: Adopted) -> None:
        """Register a process as the job's deputy: write it down, serve it, and watch for its death."""
        self._standing[job] = adopted
        try:
            self.write(job, adopted)
        except OSError as error:  # a starting engine will see by the process itself that it stands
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
        asyncio.get_running_loop().add_reader(descriptor, self._died, job)

    def _died(self, job: JobId) -> None:
        """The deputy is gone: that is how the job ended, or else somebody killed it, and meant the job."""
        self._unwatch(job)
        self._standing.pop(job, None)
        deferred((self._jobs.homes_store.root / job / ADOPTED).unlink)(missing_ok=True)
        home = self._jobs.homes.get(job)
        if home is not None and home.end is None:
            self._context.spawn(self._follow(home))

    async def _follow(self, home: HomeJob) -> None:
        """Kill the job whose deputy was killed, unless that went with its machine."""
        if await asyncio.to_thread(systemd.ends_programs):
            return
        self._context.cluster.event("killed", home.meta.name, "its deputy was killed, and so is it")
        home.signal(signal.SIGKILL)

    def _unwatch(self, job: JobId) -> None:
        descriptor = self._watched.pop(job, -1)
        if descriptor >= 0:
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)

    def tick(self) -> None:
        """Once a second: a deputy that was stopped by SIGSTOP could not say so; its job stops, too."""
        for job, adopted in tuple(self._standing.items()):
            home, now = self._jobs.homes.get(job), stat(adopted.pid)
            if home is None or home.end is not None or now is None:
                continue
            if now.state != "T":
                self._stopped.discard(job)  # the deputy itself says that it goes on
            elif job not in self._stopped and not home.streams.stopped:
                self._stopped.add(job)
                home.signal(signal.SIGSTOP)

    def stopped_itself(self, job: JobId) -> bool:
        """Whether the job was stopped because its deputy was, and not the other way round."""
        return job in self._stopped

    def close(self) -> None:
        """The engine ends; deputies wait for the next one."""
        for job in tuple(self._watched):
            self._unwatch(job)

    # -- a starting engine

    async def recover(self) -> None:
        """Finish or take back what an engine before left half done; before anybody looks at records and journals."""
        for path in sorted(self._jobs.homes_store.root.glob(f"*/{ADOPTED}")):
            job = JobId(path.parent.name)
            try:
                adopted = from_json(path.read_bytes(), Adopted)
            except (OSError, RemoteProtocolError) as error:
                log.error("adoption unreadable job=%s error=%s", job[:8], error)
                continue
            if adopted.in_place or await asyncio.to_thread(deputy_stands, adopted.pid, adopted.start, job):
                self._standing[job] = replace(adopted, in_place=True, place="", back=())
                if adopted.place:
                    freezer.remove(Path(adopted.place))
            else:
                await self._take_back(job, adopted)

    def recovered(self) -> None:
        """The jobs are known again: watch their deputies."""
        for job, adopted in tuple(self._standing.items()):
            home = self._jobs.homes.get(job)
            if home is None:
                del self._standing[job]
                continue
            home.launching = False
            if self._of_this_boot(adopted):
                self.in_place(job, adopted)
            else:  # it went down with the machine, and the job runs on elsewhere
                del self._standing[job]
                (self._jobs.homes_store.directory(job) / ADOPTED).unlink(missing_ok=True)

    def _of_this_boot(self, adopted: Adopted) -> bool:
        """Whether the machine has been up since it was put into its place."""
        if adopted.boot:
            return adopted.boot == self._jobs.incarnation.decode()
        return (now := stat(adopted.pid)) is not None and now.start == adopted.start  # an earlier version wrote it

    async def _take_back(self, job: JobId, adopted: Adopted) -> None:
        """The program is still itself: what was to replace it goes, and it goes on."""
        with contextlib.suppress(PodError):
            pod = await Pod.find(self._jobs.records.directory(job, FIRST), lambda event: None)
            if pod is not None:
                await pod.retire()
        self._jobs.records.drop(job)
        await asyncio.to_thread(shutil.rmtree, self._jobs.records.images(job, FIRST), True)
        if adopted.place:
            await asyncio.to_thread(freezer.scatter, Path(adopted.place), adopted.back)
        self._jobs.homes_store.forget(job)
        log.info("adoption taken back job=%s pid=%d", job[:8], adopted.pid)

    @bounded
    def write(self, job: JobId, adopted: Adopted) -> None:
        """Write it down; raises OSError."""
        replace_file(self._jobs.homes_store.directory(job) / ADOPTED, to_json(adopted), sync=False)


def deputy_stands(pid: int, start: int, job: JobId) -> bool:
    """Whether that process has become the deputy of this job; waits while somebody still holds it.  Blocking."""
    until = time.monotonic() + TRACED_S
    while True:
        now = stat(pid)
        if now is None or now.start != start:
            return False
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            traced = procfs.status(pid)["TracerPid"] != "0"
        except OSError:
            return False
        small = words[0] == SMALL.encode()
        if job.encode() in words and (small or any(word.endswith(b"/" + DEPUTY.name.encode()) for word in words)):
            return True
        if not traced or time.monotonic() > until:
            return False
        time.sleep(0.01)


def part_behind(pid: int) -> JobId | None:
    """Return the part whose deputy this process says it is."""
    words = (read_bytes(f"/proc/{pid}/cmdline", 256) or b"").decode(errors="replace").split("\0")
    return JobId(words[1]) if len(words) > 1 and words[0] == SMALL and valid_job_id(words[1]) else None
