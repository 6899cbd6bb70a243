"""The sockets on which deputies reach their engine: one in each pod's private /run, always under the same name.

CRIU cannot save a connection that leaves the pod, so the engine listens only while the job runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import socket

from omcore.capture.temp_files.home_search import CALLS, DEPUTIES_SOCKET
from omcore.common.credentials import FileUser
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.home_view import HomeView
from omcore.moves.parts.call_lines import CallLines
from omcore.moves.parts.tunnel import Tunnels
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import MOST_PARTS
from omcore.types import Account, JobId

log = logging.getLogger(__name__)

UNANSWERED, FULL_S = 16, 0.05
"""Stop accepting while this many connections await the home's reply; only the home knows a job's number of parts."""


class DeputyListeners:
    """The listeners for deputies in this node's pods.  Each connection is tunnelled to the job's home."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._listeners: dict[JobId, tuple[Pod, socket.socket]] = {}
        self.calls = CallLines(jobs)
        self.tunnels = Tunnels(jobs.context, to_home=True)

    def open(self, job: JobId, pod: Pod) -> None:
        """Listen for deputies in this pod, unless already listening; raises OSError."""
        if job in self._listeners and self._listeners[job][0] is pod:
            return
        self.shut(job)
        account = self._jobs.records.owner(job)
        self.calls.listen(job, listen_in(pod, pod.root_pid, account, CALLS))
        listener = listen_in(pod, pod.root_pid, account, DEPUTIES_SOCKET)
        self._listeners[job] = pod, listener
        self._await_caller(job, listener, account.uid if account else None)

    def shut(self, job: JobId) -> None:
        """Close a job's listener and disconnect its deputies, which retry until it reopens here or elsewhere."""
        self.calls.shut(job)
        if job in self._listeners:
            _, listener = self._listeners.pop(job)
            asyncio.get_running_loop().remove_reader(listener)
            listener.close()
            for tunnel in self.tunnels.of(job):
                tunnel.close()

    def follow(self, job: JobId) -> None:
        """Open a job's listener if the job runs here with deputies, and close it if the job is not running."""
        pod = self._jobs.running_pod(job)
        if pod is None:
            # Before its dump, `PartRunner.clear` still needs their calls, and then closes the listener itself.
            if job not in self._listeners or not self.borrowers(job):
                self.shut(job)
        elif pod.has_deputies and not self._jobs.copies[job].is_being_saved:
            try:
                self.open(job, pod)
            except OSError as error:  # it has just ended; else the next tick tries again
                log.info("no door for deputies job=%s error=%s", job[:8], error)

    def borrowers(self, job: JobId) -> dict[JobId, Pod]:
        """Return the workers here that have mounted this job's /tmp."""
        pods = {worker: self._jobs.running_pod(worker) for worker in self._jobs.copies}
        return {one: pod for one, pod in pods.items() if pod and pod.lender == job and self.same_owner(job, one)}

    def same_owner(self, *jobs: JobId) -> bool:
        """Return whether these jobs here have one home and one user."""
        copy, owner = self._jobs.copies, self._jobs.records.owner
        return len({(job in copy and copy[job].home(), (its := owner(job)) and its.uid) for job in jobs}) == 1

    def _accept(self, job: JobId, listener: socket.socket, user: int | None) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(listener)
        ends = self.tunnels.of(job)
        if sum(not end.answered for end in ends) >= UNANSWERED:
            loop.call_later(FULL_S, self._await_caller, job, listener, user)
            return
        try:
            sock, _ = listener.accept()
        except OSError:
            self.shut(job)  # out of descriptors: the next tick opens it again
            return
        home = self._jobs.copies[job].home() if job in self._jobs.copies else None
        if home is None or len(ends) >= MOST_PARTS:
            sock.close()
        else:
            self.tunnels.add(sock, home, job, secrets.randbits(62), user, HomeView.of(self._jobs, job))
        # A job may dial as fast as it likes, and must not get its node cut off for that.
        loop.call_at(self.tunnels.next_turn(user), self._await_caller, job, listener, user)

    def _await_caller(self, job: JobId, listener: socket.socket, user: int | None) -> None:
        if listener.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listener, self._accept, job, listener, user)

    def tick(self, now: float) -> None:
        """Open or close listeners to match the running jobs, and check connections; called once a second."""
        wanted = (job for job, copy in self._jobs.copies.items() for pod in copy.pods.values() if pod.has_deputies)
        for job in {*self._listeners, *wanted}:
            self.follow(job)
        self.tunnels.tick(now)
        self.calls.tick()

    def close(self) -> None:
        """Close all listeners when the engine shuts down."""
        for job in tuple(self._listeners):
            self.shut(job)
        self.calls.close()


def _open_run(pod: Pod, pid: int) -> int:
    """Open the /run of a pod's process.  Only its owner may pass a root that is home's, so the shim keeps it open."""
    try:
        return os.open(f"/proc/{pid}/root/run", os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    except PermissionError:
        for shim, fd, path in procfs.descriptors([pod.shim_pid]):
            if path == "/run":
                return os.open(f"/proc/{shim}/fd/{fd}", os.O_PATH | os.O_DIRECTORY)
        raise


def listen_in(pod: Pod, pid: int, account: Account | None, name: str) -> socket.socket:
    """Create a listener in a pod's /run, as the job's owner, since root is unmapped there.  Raises OSError."""
    with contextlib.ExitStack() as stack:
        place = _open_run(pod, pid)
        stack.callback(os.close, place)
        if account is not None:
            stack.enter_context(FileUser(account.uid, account.gid))
        path = f"/proc/self/fd/{place}/{os.path.basename(name)}"
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        os.fchmod(listener.fileno(), 0o600)
        listener.bind(path)
        listener.listen(MOST_PARTS)
        listener.setblocking(False)
        return listener.dup()
