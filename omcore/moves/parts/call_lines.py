"""Connects the deputy of a worker with that worker's server, directly between the two nodes that run them.

The deputy dials its pod's socket and names its part.  The job's runner draws a key and asks the home, which passes the
question to the part's runner.  That one listens for the job's runner, or dials it if it cannot be reached.  After a
move of either side, a broken link or the restart of an engine, the deputy simply dials again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import socket
from typing import NamedTuple
from weakref import WeakValueDictionary

from omcore.common.listen import listen_first
from omcore.config import move_ports
from omcore.errors import OmError, Refused
from omcore.files.home_channel import TO_GUEST, TO_HOME, SealedConnection
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.home_view import HomeView
from omcore.jobs.store import valid_job_id
from omcore.keys.tokens import join_address
from omcore.moves.parts.call_relay import CallRelay
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import MOST_PARTS, CallsJoined, JoinCalls
from omcore.transfer.callers import caller_with, read_exactly
from omcore.types import JobId, NodeId, replace

log = logging.getLogger(__name__)

ASK_S = 3.0
PAUSE_S = 0.005
"""The pause between accepting two connections from one job, which could otherwise flood the engine."""
_TOKEN, _KEY, _JOB_ID, _CALLERS = 16, 32, 32, 4


class Ends(NamedTuple):
    """The job and the worker that a call relay connects.  One runs on this node, the other on the node `other`."""

    job: JobId
    worker: JobId
    other: NodeId


Relays = dict[CallRelay, Ends]


class CallLines:
    """Sets up connections for workers' forwarded calls, as a job's runner, as its home, or as a worker's runner."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._listeners: dict[JobId, socket.socket] = {}
        self._joining: dict[tuple[JobId, socket.socket], asyncio.Task[None]] = {}
        self._awaiting: WeakValueDictionary[JobId, asyncio.Task[None]] = WeakValueDictionary()
        self._deputies: Relays = {}
        self.workers: Relays = {}

    # -- the job's runner

    def listen(self, job: JobId, listener: socket.socket) -> None:
        """Take ownership of this listening socket, and serve the deputies that connect to it."""
        self.shut(job)
        self._listeners[job] = listener
        self._await_caller(job, listener)

    def shut(self, job: JobId) -> None:
        """Close all call connections of a job that is about to be dumped, or has left this node."""
        loop = asyncio.get_running_loop()
        if listener := self._listeners.pop(job, None):
            loop.remove_reader(listener)
            listener.close()
            for key in [key for key in self._joining if key[0] == job]:
                self._joining.pop(key).cancel()
                loop.remove_reader(key[1])
                key[1].close()
            for relay in [relay for relay, ends in self._deputies.items() if ends.job == job]:
                relay.close()

    def _await_caller(self, job: JobId, listener: socket.socket) -> None:
        if listener.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listener, self._accept, job, listener)

    def _accept(self, job: JobId, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(listener)
        loop.call_later(PAUSE_S * len(self._listeners), self._await_caller, job, listener)
        held = sum(key[0] == job for key in self._joining) + sum(one.job == job for one in self._deputies.values())
        with contextlib.suppress(OSError):  # out of descriptors, for now
            if held < MOST_PARTS:
                deputy, _ = listener.accept()
                deputy.setblocking(False)
                self._joining[job, deputy] = self._context.spawn(self._serve_deputy(job, deputy))

    async def _serve_deputy(self, job: JobId, deputy: socket.socket) -> None:
        try:
            async with asyncio.timeout(ASK_S):
                part = JobId((await read_exactly(deputy, _JOB_ID)).decode("ascii", "replace"))
            home = self._jobs.copies[job].home() if job in self._jobs.copies else None
            if home is not None and valid_job_id(part):
                question = JoinCalls(job, part, secrets.token_bytes(_TOKEN + _KEY))
                node, far = await self._reach(home, question)
                self._relay(question, node, deputy.dup(), far, TO_GUEST)
        except (OmError, OSError) as error:
            log.debug("no line for calls job=%s error=%s", job[:8], error)
        finally:
            self._joining.pop((job, deputy), None)
            deputy.close()

    async def _reach(self, home: NodeId, question: JoinCalls) -> tuple[NodeId, socket.socket]:
        """Return the worker's runner, and a connection to it; raises OmError or OSError."""
        joined, token = await self._context.ask(home, question, CallsJoined, 2 * ASK_S), question.secret[:_TOKEN]
        with contextlib.suppress(OSError):
            return joined.node, await self._jobs.ways.to(joined.node).call(joined.address, token)
        with self._listener(joined.node) as listener:
            again = await self._context.ask(home, replace(question, address=_address(listener)), CallsJoined, 3 * ASK_S)
            async with asyncio.timeout(ASK_S):
                return again.node, await caller_with(token, listener, _CALLERS)

    def _listener(self, node: NodeId) -> socket.socket:
        return listen_first(self._context.cluster.host_towards(node), move_ports(self._context.config), _CALLERS)

    # -- the home

    async def answer(self, sender: NodeId, question: JoinCalls) -> CallsJoined:
        """Handle a request to connect a deputy to its worker, as the home or the worker's runner; raises OmError."""
        if len(question.secret) != _TOKEN + _KEY:
            raise Refused("The key for the worker's calls is invalid.")
        if question.caller is not None:
            return await self._admit(sender, question.caller, question)
        whole, part = self._jobs.home_of(question.job), self._jobs.part_known_as(question.job, question.part)
        if whole.runner != sender or part is None:
            raise Refused("That job does not run there.")
        if part.given_up or self._context.is_lost(part.runner):
            raise Refused("That worker cannot be reached.")
        return await self._context.ask(
            part.runner, replace(question, part=part.id, caller=sender), CallsJoined, 2 * ASK_S
        )

    # -- the worker's runner

    def _worker_pod(self, worker: JobId) -> Pod | None:
        """Return a worker's running pod, even during a move, since it makes calls until it is frozen."""
        pod = self._jobs.copies[worker].pod if worker in self._jobs.copies else None
        return pod if pod is not None and pod.phase == "running" else None

    async def connected(self, worker: JobId) -> bool:
        """Wait a few seconds for a local worker to be connected to its deputy; return False on timeout."""
        until = self._context.now() + ASK_S * self._context.patience()
        while not any(ends.worker == worker for ends in self.workers.values()):
            if self._context.now() > until:
                return False
            await asyncio.sleep(4 * PAUSE_S)
        return True

    async def _admit(self, home: NodeId, caller: NodeId, question: JoinCalls) -> CallsJoined:
        if self._worker_pod(question.part) is None or self._jobs.copies[question.part].home() != home:
            raise Refused("That worker is moving, or has ended.")
        try:
            if question.address:
                far = await self._jobs.ways.to(caller).call(question.address, question.secret[:_TOKEN])
                await self._serve_worker(question, caller, far)
                return CallsJoined(self._context.me, "")
            listener = self._listener(caller)
        except OSError as error:
            raise Refused(f"No connection for the worker's calls: {error.strerror or 'no answer'}.") from error
        if earlier := self._awaiting.get(question.part):
            earlier.cancel()  # one port for each worker, however often its job asks
        task = self._awaiting[question.part] = self._context.spawn(self._await_runner(question, caller, listener))
        task.add_done_callback(lambda _: listener.close())
        return CallsJoined(self._context.me, _address(listener))

    async def _await_runner(self, question: JoinCalls, caller: NodeId, listener: socket.socket) -> None:
        with contextlib.suppress(OmError, OSError):
            with listener:
                async with asyncio.timeout(ASK_S * self._context.patience(caller)):
                    far = await caller_with(question.secret[:_TOKEN], listener, _CALLERS)
            await self._serve_worker(question, caller, far)

    async def _serve_worker(self, question: JoinCalls, caller: NodeId, far: socket.socket) -> None:
        with far:
            if (pod := self._worker_pod(question.part)) is not None:
                self._relay(question, caller, await pod.calls(), far.dup(), TO_HOME)

    # -- both runners

    def _relay(self, question: JoinCalls, node: NodeId, local: socket.socket, far: socket.socket, way: int) -> None:
        here, relays = (question.part, self.workers) if way == TO_HOME else (question.job, self._deputies)
        account, line = self._jobs.records.owner(here), SealedConnection(far, question.secret[_TOKEN:], b"calls", way)
        share = self._context.cpu.of(account.uid if account else None)
        relays[CallRelay(local, line, share, relays.pop, HomeView.of(self._jobs, here))] = Ends(
            question.job, question.part, node
        )

    def tick(self) -> None:
        """Send keepalives and close dead relays; called once a second."""
        for relay, ends in (self._deputies | self.workers).items():
            relay.tick(self._context.patience(ends.other))

    def close(self) -> None:
        """Close all relays when the engine shuts down."""
        for relay in self._deputies | self.workers:
            relay.close()


def _address(listener: socket.socket) -> str:
    return join_address(*listener.getsockname()[:2])
