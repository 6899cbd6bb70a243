"""Runs system calls in a stopped process, whether or not we hold it already."""

from __future__ import annotations

import contextlib
import os
import struct
from collections.abc import Iterable, Iterator

from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.ptrace import SeizeError

_SIGINFO = struct.Struct("8xi12xi100x")  # si_code and si_status


@contextlib.contextmanager
def held(thread: int) -> Iterator[None]:
    """Hold a stopped thread, unless we do already; raises SeizeError or OSError."""
    if int(procfs.status(thread)["TracerPid"]) == os.getpid():
        yield
        return
    stops.wait_until_stopped(thread)
    ptrace.hold(thread)
    try:
        stops.arrive(thread)
        yield
    finally:
        ptrace.let_go(thread)
        stops.wait_until_stopped(thread)  # it runs in the kernel for a moment


def keep_held(pids: Iterable[int], until: contextlib.ExitStack) -> None:
    """Hold these processes, so that several agents need not each take and release them.

    One with threads is left out: whoever takes another of them waits until none is held.
    """
    for pid in (pid for pid in pids if procfs.threads(pid) == [pid]):
        with contextlib.suppress(SeizeError):
            until.enter_context(held(pid))


class AgentSession:
    """Context manager for an `Agent` in one thread; raises SeizeError or OSError."""

    def __init__(self, thread: int) -> None:
        self._thread = thread

    def __enter__(self) -> Agent:
        with contextlib.ExitStack() as entered:
            entered.enter_context(held(self._thread))
            agent = entered.enter_context(Agent(self._thread, self._thread))
            self._entered = entered.pop_all()
        return agent

    def __exit__(self, *_: object) -> None:
        self._entered.close()


class Helpers:
    """Context manager that creates one `Agent` per process on demand."""

    def __init__(self) -> None:
        self._agents: dict[int, Agent | None] = {}
        self._entered: list[AgentSession] = []

    def __enter__(self) -> Helpers:
        return self

    def __exit__(self, *_: object) -> None:
        while self._entered:
            try:
                self._entered.pop().__exit__()
            except SeizeError:
                continue  # it was killed

    def agent(self, pid: int) -> Agent | None:
        """Return the agent in a process; None if it cannot have one."""
        if pid not in self._agents:
            self._agents[pid], inside = None, AgentSession(pid)
            try:
                self._agents[pid] = inside.__enter__()
            except SeizeError:
                return None
            self._entered.append(inside)
        return self._agents[pid]


def pending_report(child: procfs.Stat, kind: int) -> tuple[int, int]:
    """Return si_code and si_status of the wait() report that a child's stopped parent has yet to collect; else zeros.

    `kind` is WEXITED or WSTOPPED.  The report stays.  Raises OSError or ValueError.
    """
    try:
        with AgentSession(child.ppid) as agent:
            info = agent.argument(bytes(_SIGINFO.size))
            agent.call("waitid", os.P_PID, child.pid, info, kind | os.WNOHANG | os.WNOWAIT | ptrace.WALL, 0)
            code, status = _SIGINFO.unpack(agent.read(info, _SIGINFO.size))
    except SeizeError as error:
        raise ValueError(f"the parent of its child {child.pid} cannot be asked: {error}") from error
    return code, status
