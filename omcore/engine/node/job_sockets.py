"""Lets the programs in a job use the engine of the job's home, with the rights of the job's owner.

The node that runs a job listens in the pod's private /run.  A connection is served here if this is the home, and is
tunnelled there otherwise.  The home takes it from the job's runner only, and knows the user from the job alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket

from omcore.common.engine_socket import IN_JOB
from omcore.errors import Refused
from omcore.host.linux import procfs
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.ownership import confinement_in
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.home_view import HomeView
from omcore.moves.parts.deputy_listeners import listen_in
from omcore.moves.parts.tunnel import Tunnels
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import DeputyBytes
from omcore.runtime.control_socket import ControlServer, JobCaller
from omcore.types import Actor, JobId, NodeId
from omcore.users.rules import ROOT

MOST_TUNNELS = 256  # of one job


class JobSockets:
    """The sockets in this node's pods, and both ends of their tunnels."""

    def __init__(self, jobs: Jobs, control: ControlServer) -> None:
        self._jobs, self._context, self._control = jobs, jobs.context, control
        self._listeners: dict[JobId, tuple[Pod, socket.socket]] = {}
        self._to_homes = Tunnels(self._context, to_home=True, front_ends=True)
        self._from_runners = Tunnels(self._context, to_home=False, front_ends=True)

    # -- where a job runs

    def follow(self, job: JobId) -> None:
        """Listen in the pod in which a job runs here, and in no pod that it has left."""
        known, copy = self._listeners.get(job), self._jobs.copies.get(job)
        if known and (copy is None or copy.pod is not known[0] or known[0].phase == "ended"):
            self._shut(job)
        if job in self._listeners or (pod := self._jobs.running_pod(job)) is None:
            return
        account = self._jobs.records.owner(job)
        for pid in (pod.root_pid, *procfs.children(pod.shim_pid)):  # a task may outlive its first process
            with contextlib.suppress(OSError):
                self._listeners[job] = pod, (listener := listen_in(pod, pid, account, IN_JOB))
                self._await_caller(job, listener, account.uid if account else None)
                return

    def _shut(self, job: JobId) -> None:
        _, listener = self._listeners.pop(job)
        asyncio.get_running_loop().remove_reader(listener)
        listener.close()

    def _await_caller(self, job: JobId, listener: socket.socket, user: int | None) -> None:
        if listener.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listener, self._accept, job, listener, user)

    def _accept(self, job: JobId, listener: socket.socket, user: int | None) -> None:
        try:
            sock, _ = listener.accept()
        except OSError:
            self._shut(job)  # out of descriptors: the next tick opens it again
            return
        self._pass_on(sock, job, user)
        loop = asyncio.get_running_loop()
        loop.remove_reader(listener)  # a job may dial as fast as it likes, and must not get its node cut off for that
        loop.call_at(self._to_homes.next_turn(user), self._await_caller, job, listener, user)

    def _pass_on(self, sock: socket.socket, job: JobId, user: int | None) -> None:
        """Hand a connection to the job's home.  A caller whose connection is closed unanswered tries again."""
        cluster = self._context.cluster
        home = self._jobs.copies[job].home() if job in self._jobs.copies else None
        if home == self._context.me and job in self._jobs.homes:
            self._serve(sock, self._caller(self._jobs.homes[job]))
        elif home not in cluster.infos or home == self._context.me or len(self._to_homes.of(job)) >= MOST_TUNNELS:
            sock.close()
        else:
            self._to_homes.add(sock, home, job, secrets.randbits(62), user, HomeView.of(self._jobs, job))

    # -- at a job's home

    def received(self, sender: NodeId, piece: DeputyBytes) -> None:
        """Handle a piece of a tunnel.  Only a job's runner may open one."""
        tunnels, home = self._from_runners if piece.to_home else self._to_homes, self._jobs.homes.get(piece.job)
        is_new = piece.to_home and piece.number == 0 and not piece.last and (sender, piece.line) not in tunnels.open
        if is_new and home and home.end is None and home.runner == sender and len(tunnels.of(home.id)) < MOST_TUNNELS:
            ours, theirs = socket.socketpair()
            tunnels.add(theirs, sender, home.id, piece.line, home.meta.uid)
            self._serve(ours, self._caller(home, sender))
        tunnels.received(sender, piece)

    def _caller(self, home: HomeJob, runner: NodeId | None = None) -> JobCaller:
        """Return who is behind a connection from this job.  Another node must be one that may speak for the user."""
        meta, permissions, cluster = home.meta, self._jobs.permissions, self._context.cluster
        if not permissions.system:
            return JobCaller(os.getuid(), os.getgid(), job=home.id)
        refusal = None
        if runner and not (meta.uid == ROOT and permissions.takes_root(runner, cluster.number(runner))):
            try:
                permissions.admitted(Actor(meta.uid, meta.user), runner, cluster)
            except Refused as error:
                refusal = error
        return JobCaller(meta.uid, meta.gid, confinement_in(self._jobs, home), refusal, home.id)

    def _serve(self, sock: socket.socket, caller: JobCaller) -> None:
        async def serve() -> None:
            reader, writer = await asyncio.open_unix_connection(sock=sock)
            await self._control.serve(reader, writer, caller)

        self._context.spawn(serve()).add_done_callback(lambda task: sock.close() if task.cancelled() else None)

    # -- lifecycle

    def tick(self, now: float) -> None:
        """Open and close sockets to match the running jobs, and check the tunnels; called once a second."""
        for job in {*self._listeners, *(job for job, copy in self._jobs.copies.items() if copy.pods)}:
            self.follow(job)
        self._to_homes.tick(now)
        self._from_runners.tick(now)

    def close(self) -> None:
        """Close all sockets and tunnels; callers wait for the next engine."""
        for job in tuple(self._listeners):
            self._shut(job)
        self._to_homes.close()
        self._from_runners.close()
