"""Runs system calls in a stopped process, whether or not we hold it already."""

from __future__ import annotations

import os
import struct

from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.ptrace import SeizeError

_SIGINFO = struct.Struct("8xi12xi100x")  # si_code and si_status


class AgentSession:
    """Context manager for an `Agent` in one thread, which must not be frozen; raises SeizeError or OSError."""

    def __init__(self, thread: int) -> None:
        self._thread = thread
        self._taken = False

    def __enter__(self) -> Agent:
        try:
            if int(procfs.status(self._thread)["TracerPid"]) != os.getpid():
                stops.wait_until_stopped(self._thread)
                ptrace.hold(self._thread)
                self._taken = True
                stops.arrive(self._thread)
            self._agent = Agent(self._thread, self._thread)
        except BaseException:
            self._let_go()
            raise
        return self._agent

    def __exit__(self, *_: object) -> None:
        try:
            self._agent.leave()
        finally:
            self._let_go()

    def _let_go(self) -> None:
        if self._taken:
            ptrace.let_go(self._thread)
            stops.wait_until_stopped(self._thread)  # it runs in the kernel for a moment


class Helpers:
    """Context manager that creates one `Agent` per process on demand.  `frozen`: no process can make system calls."""

    def __init__(self, frozen: bool) -> None:
        self._frozen = frozen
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
        if pid not in self._agents and not self._frozen:
            self._agents[pid], inside = None, AgentSession(pid)
            try:
                self._agents[pid] = inside.__enter__()
            except SeizeError:
                return None
            self._entered.append(inside)
        return self._agents.get(pid)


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
