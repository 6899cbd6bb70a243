"""The user's programs on a node that are not jobs, and that a drain can take along by adopting them."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Container, Iterable, Sequence

from omcore.client import Client
from omcore.common.text import USER_LIMIT, clean
from omcore.errors import OmError, PeerUnreachable
from omcore.host.linux.proc import stat
from omcore.host.linux.user_name import user_name
from omcore.language.programs import MULTIPLEXERS, SHELLS, WITNESS
from omcore.types import ProcView
from omview import format as fmt
from omview.model.system_processes import BUSY_PERCENT, is_kernel, is_ours

LEAST_CPU_S = 10.0
"""A program without a terminal counts only if it or a descendant has computed this long."""
MOST_CHECKS = 100
_OF_LOGINS = ("sshd", "sshd-session", "login", "script", "systemd", "dbus-daemon", "dbus-broker", "mosh-server")


async def find(client: Client, node: int) -> list[ProcView]:
    """Return the topmost processes that can be adopted without a loss; fewer if the node does not answer."""
    found: list[ProcView] = []
    with contextlib.suppress(OmError):
        listed = [proc async for delta in client.processes((node,), once=True) for proc in delta.changed]
        listed = [proc for proc in listed if not _in_our_pipeline(proc)]
        own = candidates(listed, clean(user_name(os.getuid()), USER_LIMIT))
        waiting = [proc for proc in own.values() if proc.ppid not in own]
        for _, proc in zip(range(MOST_CHECKS), waiting, strict=False):  # grows
            checks = await client.adoptable(proc.key)
            if any(one.fatal or one.code == "service" or (one.loss and one.code != "stdio_file") for one in checks):
                waiting += [child for child in own.values() if child.ppid == proc.key.pid]
            else:
                found.append(proc)
    return found


async def every(client: Client, node: int) -> list[ProcView]:
    """Return the topmost programs that a reboot would end, whether or not they can move.  Raises OmError."""
    user = clean(user_name(os.getuid()), USER_LIMIT)
    deltas = [delta async for delta in client.processes((node,), once=True)]
    seen = await client.sessions(node)
    if node in seen.silent or not deltas or any(node in delta.missing for delta in deltas):
        raise PeerUnreachable("The node did not say which programs run on it.")
    listed = [proc for delta in deltas for proc in delta.changed if not _in_our_pipeline(proc)]
    deputies = {proc.ppid for proc in listed if proc.command == WITNESS}
    of_sessions = {proc.key.pid for one in seen.sessions for proc in one.procs if proc.program}
    own = candidates(_outside_pods(listed), user, of_sessions)
    work = {pid: one for pid, one in own.items() if pid not in deputies and not _only_hosts_programs(one)}
    return [one for one in work.values() if one.ppid not in work]


def _outside_pods(listed: Sequence[ProcView]) -> list[ProcView]:
    """Leave out the processes of jobs, also of one that is too new for the list to name it."""
    inside = {proc.key.pid for proc in listed if proc.name == "omview-pod"}
    while more := {proc.key.pid for proc in listed if proc.ppid in inside} - inside:
        inside |= more
    return [proc for proc in listed if proc.key.pid not in inside]


def _only_hosts_programs(proc: ProcView) -> bool:
    """Return whether a process is a part of a login, or one of those that have started this command."""
    pid = os.getppid()
    while (above := stat(pid)) is not None and (pid, above.start) != (proc.key.pid, proc.key.start):
        pid = above.ppid
    is_idle_shell = proc.name in SHELLS and proc.cpu_percent < BUSY_PERCENT
    return above is not None or is_idle_shell or proc.state == "Z" or proc.name in (*MULTIPLEXERS, *_OF_LOGINS)


def _in_our_pipeline(proc: ProcView) -> bool:
    local = stat(proc.key.pid) if proc.tty else None
    return local is not None and (local.start, local.group) == (proc.key.start, os.getpid())


def candidates(listed: Iterable[ProcView], user: str, also: Container[int] = ()) -> dict[int, ProcView]:
    """Return, by PID, the user's processes that have a terminal, have computed or are in `also`, and all above."""
    own = {one.key.pid: one for one in listed if one.user == user and not (one.job or is_ours(one) or is_kernel(one))}
    chosen: dict[int, ProcView] = {}
    for pid in [pid for pid, one in own.items() if one.tty or one.cpu_time_s >= LEAST_CPU_S or pid in also]:
        while pid in own and pid not in chosen:
            chosen[pid], pid = own[pid], own[pid].ppid
    return chosen


async def adopt_all(client: Client, programs: Iterable[ProcView]) -> list[tuple[ProcView, OmError]]:
    """Make the programs jobs where they are; return those that stay as they were."""
    failed = []
    for proc in programs:
        try:
            await client.adopt_at(proc.key, "home")
        except OmError as error:
            failed.append((proc, error))
    return failed


def named(programs: Sequence[ProcView]) -> str:
    """Return "2 programs of yours (awk 12, xz 17)"."""
    names = fmt.some([f"{clean(one.name, 30)} {one.key.pid}" for one in programs])
    return f"{fmt.count(len(programs), 'program')} of yours ({names})"
