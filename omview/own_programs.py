"""The user's programs on a node that are not jobs: those that a drain can adopt, and why the others stay.

The topmost process that can move is taken, so that a pipeline or the rest of a command line goes along with its shell.
"""

from __future__ import annotations

import os
import re
from collections.abc import Container, Iterable, Sequence

import msgspec

from omcore.client import Client
from omcore.common.text import USER_LIMIT, clean
from omcore.errors import OmError, PeerUnreachable
from omcore.host.linux.kernel.yama import ANCESTOR
from omcore.host.linux.proc import stat
from omcore.host.linux.user_name import user_name
from omcore.language.programs import MULTIPLEXERS, SHELLS, WITNESS
from omcore.types import Check, DrainView, ProcView
from omcore.types.losses import Accepted, unaccepted
from omcore.types.moves import AT_PROMPT, RELAYED_PIPE, WHOLE_TERMINAL
from omview import format as fmt
from omview.model.system_processes import is_kernel, is_ours

LEAST_CPU_S = 10.0
"""A program without a terminal counts only if it or a descendant has computed this long."""
MOST_CHECKS = 200
ACCEPTED: Accepted = (WHOLE_TERMINAL, "stdio_file")
"""The losses that a user accepts by asking a drain to adopt."""
_OF_LOGINS = ("sshd", "sshd-session", "login", "script", "systemd", "dbus-daemon", "dbus-broker", "mosh-server")
_HOSTS = (*MULTIPLEXERS, *_OF_LOGINS, ANCESTOR)
_WAITS_FOR_WORK = re.compile(r" (?:run|wait|batch|resume|restore|srun|mosrun)(?: |$)")
_WITH_SHELL = "A pipeline moves only together with the shell that has started it."
_WITHOUT_SHELL = "No shell is left to move it with, so let it end here. Next time, start it as: nohup sh -c 'A | B' &"
_UNCHECKED = Check.refusal("unchecked", "There are too many programs to check them all", "Drain the node again.")


class Left(msgspec.Struct, frozen=True):
    """A program that a reboot would end, and why it is not taken along."""

    proc: ProcView
    why: str
    hint: str = ""


class Programs(msgspec.Struct, frozen=True):
    """What a reboot of a node would end, besides jobs."""

    movable: tuple[ProcView, ...] = ()
    failed: tuple[Left, ...] = ()  # they seemed movable
    unmovable: tuple[Left, ...] = ()
    error: str = ""  # why nothing is known

    @property
    def every(self) -> list[ProcView]:
        return [*self.movable, *(one.proc for one in (*self.failed, *self.unmovable))]

    @property
    def are_none(self) -> bool:
        """Whether it is known that a reboot would end no program."""
        return not (self.every or self.error)


async def find(client: Client, node: int, accept: Accepted = ()) -> Programs:
    """Check the user's programs on a node.  One with a loss is movable only if `accept` has that."""
    try:
        return await (await _Search.of(client, node)).programs((*ACCEPTED, *accept))
    except OmError as error:
        return Programs(error=error.text)


async def find_later(client: Client, node: int, before: Programs, accept: Accepted = ()) -> Programs:
    """As `find`, but only the programs that have got work since `before` was found.  A drain can take minutes."""
    found, known = await find(client, node, accept), {proc.key for proc in before.every}
    return Programs(
        movable=tuple(proc for proc in found.movable if proc.key not in known),
        unmovable=tuple(one for one in found.unmovable if one.proc.key not in known),
        error=found.error,
    )


class _Search:
    """One search through the process tree of a node."""

    def __init__(self, client: Client, listed: Sequence[ProcView], of_sessions: Container[int]) -> None:
        self._client = client
        listed = [proc for proc in _outside_pods(listed) if proc.state != "Z" and not _in_our_pipeline(proc)]
        user = clean(user_name(os.getuid()), USER_LIMIT)
        self._deputies = {proc.ppid for proc in listed if proc.command == WITNESS}
        self._own = candidates(listed, user, of_sessions)
        self._below: dict[int, list[ProcView]] = {}
        for proc in listed:
            self._below.setdefault(proc.ppid, []).append(proc)
        self._checks: dict[int, Sequence[Check]] = {}

    @classmethod
    async def of(cls, client: Client, node: int) -> _Search:
        deltas = [delta async for delta in client.processes((node,), once=True)]
        seen = await client.sessions(node)
        if node in seen.silent or any(node in delta.missing for delta in deltas):
            raise PeerUnreachable("The node did not say which programs run on it.")
        of_sessions = {proc.key.pid for one in seen.sessions for proc in one.procs if proc.program}
        return cls(client, [proc for delta in deltas for proc in delta.changed], of_sessions)

    async def programs(self, accept: Accepted) -> Programs:
        movable, unmovable = [], []
        waiting = [(proc, True) for proc in self._own.values() if proc.ppid not in self._own]
        for proc, is_named in waiting:  # grows
            pid = proc.key.pid
            if pid in self._deputies:
                continue
            if not _has_started_us(proc) and await self._has_work(proc):
                checks = await self._checked(proc)
                if (left := self._why_stays(proc, checks, accept)) is None:
                    movable.append(proc)
                    continue
                if is_named and not _has(checks, AT_PROMPT):
                    unmovable.append(left)
                is_named = is_named and _has(checks, WHOLE_TERMINAL)  # else it speaks for those below it
            waiting += [(child, is_named) for child in self._below.get(pid, ()) if child.key.pid in self._own]
        return Programs(tuple(movable), unmovable=tuple(unmovable))

    async def _checked(self, proc: ProcView) -> Sequence[Check]:
        if (pid := proc.key.pid) not in self._checks:
            has_room = len(self._checks) < MOST_CHECKS
            self._checks[pid] = await self._client.adoptable(proc.key) if has_room else (_UNCHECKED,)
        return self._checks[pid]

    async def _has_work(self, proc: ProcView) -> bool:
        """Return whether a process does more than to show or hold terminals.  A shell has the work of its children."""
        if proc.name in _HOSTS:
            return False
        if is_ours(proc):
            return _WAITS_FOR_WORK.search(proc.command) is not None
        if proc.name not in SHELLS or self._is_job(proc):
            return True
        if children := self._below.get(proc.key.pid):
            return any([await self._has_work(child) for child in children])
        return not _has(await self._checked(proc), AT_PROMPT)

    def _is_job(self, proc: ProcView) -> bool:
        return proc.job is not None or proc.key.pid in self._deputies

    def _why_stays(self, proc: ProcView, checks: Sequence[Check], accept: Accepted) -> Left | None:
        for child in self._below.get(proc.key.pid, ()):
            if self._is_job(child) or (is_ours(child) and _WAITS_FOR_WORK.search(child.command)):
                return Left(proc, f"It waits for a job, through {label(child)}", "Reboot when that has ended.")
        if fatal := next((one for one in checks if one.fatal), None):
            return Left(proc, fatal.text, fatal.hint)
        if pipe := next((one for one in checks if one.code == RELAYED_PIPE), None):
            parent = self._own.get(proc.ppid)
            return Left(proc, pipe.text, _WITH_SHELL if parent and parent.name not in _HOSTS else _WITHOUT_SHELL)
        if service := next((one for one in checks if one.code == "service"), None):
            return Left(proc, service.text, f"To move it anyway, on its node: omview migrate {proc.key.pid} best")
        if losses := unaccepted(checks, accept):
            return Left(proc, "; ".join(one.text for one in losses), "To accept that, drain with: --adopt --yes")
        return None


def _has(checks: Iterable[Check], code: str) -> bool:
    return any(check.code == code for check in checks)


def _outside_pods(listed: Sequence[ProcView]) -> list[ProcView]:
    """Leave out the processes of jobs, also of one that is too new for the list to name it."""
    inside = {proc.key.pid for proc in listed if proc.name == "omview-pod"}
    while more := {proc.key.pid for proc in listed if proc.ppid in inside} - inside:
        inside |= more
    return [proc for proc in listed if proc.key.pid not in inside]


def _has_started_us(proc: ProcView) -> bool:
    pid = os.getppid()
    while (above := stat(pid)) is not None and (pid, above.start) != (proc.key.pid, proc.key.start):
        pid = above.ppid
    return above is not None


def _in_our_pipeline(proc: ProcView) -> bool:
    local = stat(proc.key.pid) if proc.tty else None
    return local is not None and (local.start, local.pgid) == (proc.key.start, os.getpid())


def candidates(listed: Iterable[ProcView], user: str, also: Container[int] = ()) -> dict[int, ProcView]:
    """Return, by PID, the user's processes that have a terminal, have computed or are in `also`, and all above."""
    own = {one.key.pid: one for one in listed if one.user == user and not (one.job or is_ours(one) or is_kernel(one))}
    chosen: dict[int, ProcView] = {}
    for pid in [pid for pid, one in own.items() if one.tty or one.cpu_time_s >= LEAST_CPU_S or pid in also]:
        while pid in own and pid not in chosen:
            chosen[pid], pid = own[pid], own[pid].ppid
    return chosen


async def adopt_all(client: Client, programs: Programs, accept: Accepted = ()) -> Programs:
    """Make the movable programs jobs where they are; return what is left."""
    failed = []
    for proc in programs.movable:
        try:
            await client.adopt_at(proc.key, "home", accept=(*ACCEPTED, *accept))
        except OmError as error:
            failed.append(Left(proc, error.text.rstrip("."), error.hint))
    return msgspec.structs.replace(programs, movable=(), failed=tuple(failed))


async def foresee(client: Client, programs: Programs) -> Programs:
    """Return what `adopt_all` and the drain would leave; change nothing."""
    failed = []
    for proc in programs.movable:
        try:
            plan = await client.plan_process_at(proc.key)
        except OmError as error:
            failed.append(Left(proc, error.text.rstrip("."), error.hint))
            continue
        others = [target for target in plan.targets if target.node != plan.source]
        if fatal := next((check for check in plan.checks if check.fatal), None):
            failed.append(Left(proc, fatal.text, fatal.hint))
        elif not others:
            failed.append(Left(proc, "There is no other node"))
        elif not any(target.ok for target in others):
            failed.append(Left(proc, f"No node takes it: {others[0].reason}", others[0].hint))
    return msgspec.structs.replace(programs, movable=(), failed=tuple(failed))


def label(proc: ProcView) -> str:
    """Return "awk 12"."""
    return f"{clean(proc.name, 30)} {proc.key.pid}"


def named(programs: Sequence[ProcView]) -> str:
    """Return "2 programs of yours (awk 12, xz 17)"."""
    return f"{fmt.count(len(programs), 'program')} of yours ({fmt.some([label(one) for one in programs])})"


def daemon_words(now: DrainView) -> str:
    """Return a sentence on the daemons that ended jobs have left on the node."""
    left = "a job has left" if len(now.daemons) == 1 else "jobs have left"
    return f"A reboot would end {fmt.count(len(now.daemons), 'daemon')} that {left} ({fmt.some([*now.daemons])})."
