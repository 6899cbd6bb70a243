"""Who is logged in to which node: this node's sessions, logins and logouts, and those of other nodes on request."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import time
from collections import deque

from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.common.text import USER_LIMIT, clean
from omcore.errors import OmError, Refused, UsageError
from omcore.host.linux.user_name import user_name
from omcore.host.sensors.session_changes import SessionChange, SessionTracker
from omcore.host.sensors.session_scan import COMMAND_CHARS, SessionSensor, terminals
from omcore.monitor.overview import Overview
from omcore.moves.adopting.adopt import Adoptions
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.runtime.receipts import new_receipt
from omcore.types import Actor, JobId, JobView, Movable, NodeId, ProcKey, SessionView, replace
from omcore.users.permissions import Permissions
from omcore.users.rules import ProcessAction
from omcore.users.visibility import sessions_seen

log = logging.getLogger(__name__)

ANSWER_S, TELL_S = 3.0, 5.0
FRESH_S = 0.8
"""A reading of the sessions up to this age is reused, unless terminals have come or gone."""
KEPT_EVENTS = 200
TOLD_EVENTS = 100
NAME_S = 2.0
MOST_NAMES = 256
ORIGIN_CHARS = 64
TEXT_CHARS = 1000
LOOKED_S = 60.0
"""How long the result of an adoption check is cached."""
MOST_LOOKING = 4


class Sessions:
    """Keeps this node's sessions, and asks other nodes for theirs."""

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        overview: Overview,
        deputies: DeputyRegistry,
        adopting: Adoptions,
    ) -> None:
        self._context = context
        self._permissions = permissions
        self._overview = overview
        self._deputies = deputies
        self._adopting = adopting
        self._sensor = SessionSensor()
        self._reading: asyncio.Task[tuple[SessionView, ...]] | None = None
        self._read_at, self._read_with = -FRESH_S, frozenset[str]()
        self._read: tuple[SessionView, ...] = ()
        self._tracker = SessionTracker()
        self._looking = 0
        self._events: deque[SessionChange] = deque(maxlen=KEPT_EVENTS)
        self._attached_jobs: dict[int, JobId] = {}  # by the PID of the deputy
        self._adoptable: dict[ProcKey, tuple[float, bool]] = {}  # time and result of the last check
        self._names: dict[str, str] = {}  # by remote address; "" if pending or unresolved

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskSessions: self._answer, messages.TellTerminal: self._tell_for},
            front_ends={requests.AskSessions: self._seen, requests.TellTerminal: self._tell_there},
        )

    async def _answer(self, _: NodeId, __: messages.AskSessions) -> messages.Sessions:
        told = await self.here()
        if self._permissions.sight(None).whole:
            return told
        return messages.Sessions(sessions_seen(told.sessions, ""), told.events)

    async def _seen(self, caller: Caller, request: requests.AskSessions) -> requests.SessionsSeen:
        seen = await self.everywhere(request.node)
        if caller.sight.whole:
            return seen
        own = sessions_seen(seen.sessions, caller.sight.user, self._context.info.number)
        return replace(seen, sessions=own)

    # -- local sessions

    def users(self) -> int:
        """Return how many people were logged in at the last reading."""
        return len({view.user for view in self._read if not view.detached})

    async def here(self) -> messages.Sessions:
        """Return this node's sessions, and the latest logins and logouts, newest first."""
        views = await self._look()
        now = self._context.now()
        events = tuple(change.event(self._context.info.number, now) for change in reversed(self._events))
        self._forget_processes(views)
        told = tuple(self._with_movable(self._as_jobs(self._named(view))) for view in views)
        return messages.Sessions(told, events[:TOLD_EVENTS])

    async def _look(self) -> tuple[SessionView, ...]:
        present = terminals()  # what a closed terminal has left running shows only in a later reading
        if self._reading is None and (self._context.now() - self._read_at >= FRESH_S or present != self._read_with):
            self._read_with = present
            self._reading = asyncio.create_task(
                asyncio.to_thread(self._sensor.read, self._context.info.number, self._context.now())
            )
            self._reading.add_done_callback(self._taken)
        if self._reading is not None:
            return await asyncio.shield(self._reading)
        return self._read

    def _taken(self, reading: asyncio.Task[tuple[SessionView, ...]]) -> None:
        self._reading = None
        if reading.cancelled() or reading.exception() is not None:
            log.warning("sessions not read error=%s", "" if reading.cancelled() else reading.exception())
            return
        self._read, self._read_at = reading.result(), self._context.now()
        for change in self._tracker.compare(self._read, self._read_at):
            self._note(change)

    def _named(self, view: SessionView) -> SessionView:
        """Add the name of the host that a session comes from, once it is known."""
        if view.origin or view.came_by is None:
            return view
        return replace(view, origin=self._name(view.came_by.far_address))

    def _name(self, address: str) -> str:
        name = self._names.get(address)
        if name is None and len(self._names) < MOST_NAMES:
            self._names[address] = ""
            self._context.spawn(self._look_up(address))
        return name or ""

    async def _look_up(self, address: str) -> None:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(NAME_S):
                name, _ = await loop.getnameinfo((address, 0), socket.NI_NAMEREQD)
        except OSError, TimeoutError, UnicodeError:
            return
        self._names[address] = clean(name, ORIGIN_CHARS)

    # -- movable programs

    def seat(self, pid: int, job: JobId) -> None:
        """Note that `omview run` or a deputy is attached to a job: its session shows that job."""
        if pid:  # 0: it runs in a job
            self._attached_jobs[pid] = job

    def stand_ins(self) -> dict[int, JobId]:
        """Return the processes of this machine that are attached to a job, or its deputy."""
        return self._deputies.pids() | self._attached_jobs

    def unseat(self, pid: int) -> None:
        """Note that a process is no longer attached to a job."""
        self._attached_jobs.pop(pid, None)

    def _jobs_in(self, view: SessionView) -> dict[int, JobView]:
        """Return the jobs whose terminal is in this login session, by the PID of their attached command or deputy."""
        found: dict[int, JobId] = {}
        for pid in self._sensor.members.get(view.key, frozenset()):
            if job := self._attached_jobs.get(pid) or self._deputies.job_of(pid):
                found[pid] = job
        jobs = {job.id: job for job in self._overview.jobs()} if found else {}
        return {pid: jobs[job] for pid, job in found.items() if job in jobs}

    def _as_jobs(self, view: SessionView) -> SessionView:
        """Return a login session with each attached command or deputy shown as its job's command and node."""
        deputies = self._jobs_in(view)
        if not deputies:
            return view
        names: dict[int, str] = {}
        for pid, job in deputies.items():
            away = f" → {self._context.cluster.name(job.node)}" if job.node != job.home else ""
            names[pid] = clean(" ".join(job.command), COMMAND_CHARS) + away
        front = next((proc.key.pid for proc in view.procs if proc.front and proc.command == view.front), 0)
        procs = tuple(replace(proc, command=names.get(proc.key.pid, proc.command)) for proc in view.procs)
        return replace(view, procs=procs, front=names.get(front, view.front))

    def _with_movable(self, view: SessionView) -> SessionView:
        """Mark the jobs that can move and the programs that could be adopted, and count them once all are checked."""
        deputies = self._jobs_in(view)
        may_adopt = os.geteuid() == 0 or view.user == clean(user_name(os.geteuid()), USER_LIMIT)
        procs, checked = [], []
        for proc in view.procs:
            if job := deputies.get(proc.key.pid):
                proc = replace(proc, job=job.id, movable=job.movable is Movable.YES)
            elif proc.program and may_adopt:
                looked = self._adoptable.get(proc.key)
                if looked is None or self._context.now() - looked[0] > LOOKED_S:
                    self._look_at_process(proc.key, looked is None)
                proc = replace(proc, movable=None if looked is None else looked[1])
                checked.append(proc.movable)
            procs.append(proc)
        count = len({job.id for job in deputies.values() if job.movable is Movable.YES}) + checked.count(True)
        return replace(view, procs=tuple(procs), movable=None if None in checked else count)

    def _look_at_process(self, key: ProcKey, first: bool) -> None:
        if self._looking < MOST_LOOKING:
            self._looking += 1
            if not first:
                self._adoptable[key] = (self._context.now(), self._adoptable[key][1])
            self._context.spawn(self._ask_adoptable(key))

    async def _ask_adoptable(self, key: ProcKey) -> None:
        able = False
        try:
            able = (await self._adopting.look(key.pid)).fatal is None
        except OmError:
            pass  # it has ended
        finally:
            self._looking -= 1
        self._adoptable[key] = (self._context.now(), able)

    def _forget_processes(self, views: tuple[SessionView, ...]) -> None:
        present = {proc.key for view in views for proc in view.procs}
        self._adoptable = {key: looked for key, looked in self._adoptable.items() if key in present}

    # -- messages to terminals

    async def tell(self, key: ProcKey, text: str, actor: Actor, sender: str) -> str:
        """Write a line to a session's terminal, if the user may signal its first process; return a sentence."""
        text = clean(text.strip(), TEXT_CHARS)
        if not text:
            raise UsageError("The message is empty.")
        view = next((view for view in await self._look() if view.key == key), None)
        if view is None:
            raise UsageError("That session has ended.", "See: omview sessions")
        if not view.tty:
            raise UsageError(f"That session of {view.user} has no terminal.")
        await self._permissions.may(actor, ProcessAction.SIGNAL, key.pid, key.start)
        who = clean(actor.name or f"uid {actor.uid}", USER_LIMIT)
        # \r as well: a full-screen program may have its terminal raw
        line = f"\r\n\a{who} on {sender}, {time.strftime('%H:%M')}: {text}\r\n"
        try:
            await asyncio.to_thread(_write, view.tty, line.encode())
        except OSError as error:
            why = os.strerror(error.errno or errno.EIO)
            raise Refused(f"Cannot write to {view.tty} of {view.user}: {why}.") from error
        return f"{view.user} was told on {self._context.info.name}, {view.tty}."

    async def _tell_there(self, caller: Caller, request: requests.TellTerminal) -> str:
        context, key = self._context, request.key
        node = context.cluster.numbers.get(key.node)
        if node is None:
            raise UsageError(f"There is no node {key.node}.")
        if node == context.me:
            return await self.tell(key, request.text, caller.actor, context.info.name)
        question = messages.TellTerminal(key, request.text, caller.actor, new_receipt())
        return (await context.ask_for_user(node, question, messages.Told, TELL_S)).text

    async def _tell_for(self, sender: NodeId, question: messages.TellTerminal) -> messages.Told:
        cluster = self._context.cluster
        self._permissions.admitted(question.actor, sender, cluster)
        who = question.actor or self._permissions.actor(os.getuid())
        return messages.Told(await self.tell(question.key, question.text, who, cluster.name(sender)))

    # -- logins and logouts

    def tick(self, now: float) -> None:
        """Read the sessions again if terminals came or went, and now and then anyway; called once a second."""
        if self._tracker.due(terminals(), now):
            self._context.spawn(self._watch())

    async def _watch(self) -> None:
        await self._look()

    def _note(self, change: SessionChange) -> None:
        change = replace(change, view=self._named(change.view))
        self._events.append(change)
        view, what = change.view, "opened" if change.opened else "closed"
        log.info("session %s user=%s tty=%s from=%s", what, view.user, view.tty, change.origin)
        self._context.cluster.event("session", view.user, change.words())

    # -- sessions of all nodes

    async def everywhere(self, only: int = 0) -> requests.SessionsSeen:
        """Return the sessions of all nodes, or of one; the result names nodes that did not answer."""
        context, number = self._context, self._context.cluster.number
        others = [node for node in context.others() if only in {0, number(node)}]
        told = [await self.here()] if only in {0, context.info.number} else []
        answers = await context.ask_all(others, messages.AskSessions(), messages.Sessions, ANSWER_S)
        told += (_of_node(answer, number(node)) for node, answer in answers.told.items())
        return requests.SessionsSeen(
            tuple(view for answer in told for view in answer.sessions),
            tuple(sorted((event for answer in told for event in answer.events), key=lambda event: event.age_s)),
            tuple(map(number, answers.silent)),
        )


def _of_node(told: messages.Sessions, number: int) -> messages.Sessions:
    """Remove whatever a node says about other nodes."""
    return messages.Sessions(
        tuple(view for view in told.sessions if view.key.node == number == view.holder.node),
        tuple(event for event in told.events if event.node == number),
    )


def _write(tty: str, line: bytes) -> None:
    """Write to a terminal without blocking and without taking it over; raises OSError."""
    fd = os.open(f"/dev/{tty}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    try:
        os.write(fd, line)
    finally:
        os.close(fd)
