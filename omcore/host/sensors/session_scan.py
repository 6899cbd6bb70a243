"""Reads the sessions of this host, and its detached work, from its processes and sockets.

Neither sshd nor a log is consulted.  An engine without root sees its own user's sessions in full, and of others what
/proc shows to everybody.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
import signal
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Literal, Protocol

from omcore.common.text import USER_LIMIT, clean
from omcore.host.linux import procfs
from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S, read_bytes, stat, tty_name
from omcore.host.linux.procfs import Stat
from omcore.host.linux.user_name import user_name
from omcore.host.sensors.logins import remote_hosts
from omcore.host.sensors.session_leaders import CONSOLE, SSHD, Login, find_logins, is_below_sshd, known_server
from omcore.host.sensors.session_tree import Processes, ProcessSnapshot, SessionMember
from omcore.language.programs import MULTIPLEXERS
from omcore.types import Connection, ProcKey, SessionProc, SessionView, replace

MOST_SESSIONS = 200
MOST_PROCS = 24
"""Maximum number of processes reported per session."""
MOST_ALL_PROCS = 400
COMMAND_CHARS = 160
SHORTEST_S = 0.2
"""CPU over a shorter span than this is noise."""
ESTABLISHED = "01"
TABLE_BYTES = 4 << 20  # of /proc/net/tcp: 27,000 connections
MOST_DESCRIPTORS = 256
_BY_MOSH = re.compile(r"( via )?mosh \[\d+\]$")  # how mosh ends the host in a login record


class Host(Processes, Protocol):
    """What must be read of a host to find its sessions.  Any process may have ended meanwhile."""

    def processes(self) -> dict[int, Stat]:
        """All processes by PID."""
        ...

    def user(self, uid: int) -> str:
        """Return the name of a user."""
        ...

    def connections(self) -> Mapping[int, Connection]:
        """Return the established TCP connections by the inode of their socket."""
        ...

    def sockets(self, pid: int) -> Iterable[int]:
        """Return the inodes of the sockets of a process, if its descriptors can be read."""
        ...

    def logins(self) -> Mapping[str, str]:
        """Return the remote host of each terminal, by the login records."""
        ...

    def idle_s(self, tty: str) -> float | None:
        """Return the seconds since a terminal was read from; the kernel rounds them to about eight."""
        ...

    def uptime_s(self) -> float:
        """Return the seconds since the host was started."""
        ...


class ThisHost:
    """Reads the local processes, sockets and login records from which sessions are found.  Implements `Host`."""

    def processes(self) -> dict[int, Stat]:
        """Return the stat of each process, by PID."""
        return {pid: one for pid in procfs.pids() if (one := _stat(pid)) is not None}

    def uid(self, pid: int) -> int | None:
        """Return the owner of a process; None if it has ended."""
        try:
            return os.stat(f"/proc/{pid}").st_uid
        except OSError:
            return None

    def user(self, uid: int) -> str:
        """Return a user's name, or else the UID as text."""
        return user_name(uid)

    def words(self, pid: int) -> bytes:
        """Return the start of /proc/PID/cmdline; b"" if it cannot be read."""
        return read_bytes(f"/proc/{pid}/cmdline", COMMAND_CHARS * 4) or b""

    def connections(self) -> Mapping[int, Connection]:
        """Return the established TCP connections of this network namespace by the inode of their socket."""
        found: dict[int, Connection] = {}
        for path in ("/proc/net/tcp", "/proc/net/tcp6"):
            try:
                with open(path, encoding="ascii") as table:
                    text = table.read(TABLE_BYTES)
            except OSError:
                continue
            found.update(parse_sockets(text.split("\n")[1:], sys.byteorder))
        return found

    def sockets(self, pid: int) -> Iterable[int]:
        """Yield the inodes of a process's sockets, if its descriptors can be read."""
        try:
            names = os.listdir(f"/proc/{pid}/fd")[:MOST_DESCRIPTORS]
        except OSError:
            return
        for name in names:
            with contextlib.suppress(OSError, ValueError):
                target = os.readlink(f"/proc/{pid}/fd/{name}")
                if target.startswith("socket:["):
                    yield int(target[8:-1])

    def open_terminals(self, pid: int) -> frozenset[str] | None:
        """Return the terminals that a process has open; None if its descriptors cannot be read."""
        found = set()
        try:
            for name in os.listdir(f"/proc/{pid}/fd")[:MOST_DESCRIPTORS]:
                with contextlib.suppress(FileNotFoundError):
                    found.add(os.readlink(f"/proc/{pid}/fd/{name}"))
        except OSError:
            return None
        return frozenset(path[5:] for path in found if path.startswith(("/dev/pts/", "/dev/tty")))

    def has_terminal(self, pid: int, tty: str) -> bool:
        """Return whether /dev/`tty` is the terminal of a process, and not one of that number in another namespace."""
        try:
            found = os.stat(f"/dev/{tty}")
            theirs = {mount.point: mount.device for mount in procfs.mounts(pid)}
        except OSError:
            return False
        device = f"{os.major(found.st_dev)}:{os.minor(found.st_dev)}"
        return found.st_uid == self.uid(pid) and theirs.get(os.path.dirname(f"/dev/{tty}"), device) == device

    def ignores_hangup(self, pid: int) -> bool:
        """Return whether a process ignores SIGHUP."""
        return bool(int(procfs.status_or_empty(pid).get("SigIgn", "0"), 16) >> signal.SIGHUP - 1 & 1)

    def told(self, pid: int) -> str:
        """Return SSH_CONNECTION from the environment of a process; "" if it is unset or unreadable."""
        return _environment(pid).get(b"SSH_CONNECTION", b"").decode(errors="replace")

    def was_typed(self, pid: int) -> bool:
        """Return whether a process has the variables of a shell and a window.  Boot scripts have the console's."""
        variables = _environment(pid)
        return b"SHLVL" in variables and variables.get(b"TERM", b"") not in (b"", b"dumb", b"linux", b"vt220")

    def logins(self) -> Mapping[str, str]:
        """Return the remote host of each terminal, according to the login records."""
        return remote_hosts()

    def idle_s(self, tty: str) -> float | None:
        """Return the seconds since a terminal was last read from; None if unknown."""
        try:
            return max(0.0, time.time() - os.stat(f"/dev/{tty}").st_atime)
        except OSError:
            return None

    def uptime_s(self) -> float:
        """Return the seconds since this machine booted."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)


class SessionSensor:
    """Reads the sessions of a host.  Not thread-safe; blocking, about 20 us a process."""

    def __init__(self, host: Host | None = None) -> None:
        self.host: Host = host or ThisHost()
        self._node = 0
        self.members: dict[ProcKey, frozenset[int]] = {}
        """The PIDs of each session of the last reading."""
        self._ticks: dict[ProcKey, int] = {}
        self._at = 0.0
        self._shares: dict[ProcKey, float | None] = {}

    def read(self, node: int, now: float) -> tuple[SessionView, ...]:
        """Return all sessions at `now` (monotonic seconds), the oldest first; `node` is this node's number."""
        self._node = node
        tree = ProcessSnapshot.read(self.host, self.host.processes())
        logins = [
            (login, tree.of_login(login.leader) if login.leader != login.holder or login.leader in tree.leaders else [])
            for login in find_logins(tree)[:MOST_SESSIONS]
        ]
        detached = list(tree.detached(one.pid for _, members in logins for one in members))
        if not (logins or detached):
            self._ticks.clear()
            self.members = {}
            return ()
        sockets = self.host.connections()
        hosts = self.host.logins()
        self._measure(tree, now)
        left = MOST_ALL_PROCS
        inside: dict[ProcKey, frozenset[int]] = {}
        views: list[SessionView] = []
        found = [(*login, "") for login in logins] + [
            (Login(some[0].pid, some[0].pid), some, kind) for kind, some in detached
        ]
        for login, members, kind in found[:MOST_SESSIONS]:
            view = self._view(login, members, tree, sockets=sockets, hosts=hosts, room=min(left, MOST_PROCS))
            if view is not None:
                left -= len(view.procs)
                views.append(replace(view, inside=kind, detached=True, origin="detached") if kind else view)
                inside[view.key] = frozenset(one.pid for one in members)
        self.members = inside
        return tuple(views)

    def _measure(self, tree: ProcessSnapshot, now: float) -> None:
        """Update the CPU percentage of each process since the last reading."""
        span = now - self._at
        if self._ticks and span < SHORTEST_S:
            return
        ticks = {self._key(pid, one): one.utime + one.stime for pid, one in tree.stats.items()}
        self._shares = {
            key: 100.0 * max(0, count - self._ticks[key]) / TICKS_PER_S / span if key in self._ticks else None
            for key, count in ticks.items()
        }
        self._ticks, self._at = ticks, now

    def _key(self, pid: int, one: Stat) -> ProcKey:
        return ProcKey(self._node, pid, one.start)

    def _view(
        self,
        login: Login,
        members: list[SessionMember],
        tree: ProcessSnapshot,
        *,
        sockets: Mapping[int, Connection],
        hosts: Mapping[str, str],
        room: int,
    ) -> SessionView | None:
        holder, leader, through = login
        first = tree.stats[leader]
        tty = tty_name(first.tty) if leader != holder or leader in tree.leaders else ""
        uid = self.host.uid(leader)
        if uid is None:
            return None  # it has just ended
        by_sshd = tree.stats[holder].name in SSHD
        line = self._connection_of(holder, sockets) if by_sshd else None
        if by_sshd or through:
            line = line or parse_connection(self.host.told(leader))
        origin = _BY_MOSH.sub("", hosts.get(tty, "")) if by_sshd or through else CONSOLE
        if by_sshd and not tty:  # the connection of an editor
            through = known_server(self._command(one.pid, tree.stats[one.pid]) for one in members[:MOST_PROCS])
        shares = [self._shares.get(self._key(one.pid, tree.stats[one.pid])) for one in members]
        measured = [share for share in shares if share is not None]
        loads = _with_children(
            members, [(share or 0.0, tree.stats[one.pid].rss_pages) for one, share in zip(members, shares, strict=True)]
        )
        front = _front(first, tree, [one.pid for one in members])
        if members and (not tty or tree.stats[front].name in MULTIPLEXERS):
            programs = (one.pid for one in members if one.program and (one.inside or leader == holder))
            front = max(programs, key=loads.__getitem__, default=front)
        first_ones = sorted(members, key=lambda one: (one.pid not in (leader, front), not one.program, one.depth))
        shown = set(first_ones[:room])
        clients = (one.pid for one in members if tree.stats[one.pid].name == "ssh")
        return SessionView(
            key=self._key(leader, first),
            holder=self._key(holder, tree.stats[holder]),
            user=clean(self.host.user(uid), USER_LIMIT),
            tty=tty,
            ssh=by_sshd or (bool(through) and is_below_sshd(leader, tree)),
            came_by=line,
            origin=origin,
            age_s=max(0.0, self.host.uptime_s() - first.start / TICKS_PER_S),
            idle_s=self.host.idle_s(tty) if tty else None,
            front=self._command(front, tree.stats[front]) if members else "",
            cpu_percent=sum(measured) if measured or not members else None,
            rss_bytes=sum(tree.stats[one.pid].rss_pages for one in members) * PAGE_BYTES,
            count=len(members),
            procs=tuple(
                SessionProc(
                    key=self._key(one.pid, tree.stats[one.pid]),
                    depth=one.depth,
                    command=self._command(one.pid, tree.stats[one.pid]),
                    front=(bool(tty) and tree.stats[one.pid].pgid == first.front) or (one.pid == front and one.program),
                    program=one.program,
                    outlives=bool(one.inside),
                    cpu_percent=loads[one.pid][0],
                    rss_bytes=loads[one.pid][1] * PAGE_BYTES,
                )
                for one in members
                if one in shown
            ),
            out=tuple(found for pid in clients if (found := self._connection_of(pid, sockets))),
            inside=next((one.inside for one in members if one.inside), ""),
            through=through,
        )

    def _connection_of(self, pid: int, sockets: Mapping[int, Connection]) -> Connection | None:
        """Return the first established TCP connection that a process has open, or None."""
        return next((sockets[inode] for inode in self.host.sockets(pid) if inode in sockets), None)

    def _command(self, pid: int, one: Stat) -> str:
        if one.name == "tmux: server":  # its arguments are those of the client that once started it
            return one.name
        data = self.host.words(pid).rstrip(b"\0").replace(b"\0", b" ")
        return clean(data.decode(errors="surrogateescape") or f"[{one.name}]", COMMAND_CHARS)


def terminals() -> frozenset[str]:
    """Return the names of all pseudo-terminals.  That is cheap, and a change tells that sessions may have changed."""
    try:
        return frozenset(os.listdir("/dev/pts"))
    except OSError:
        return frozenset()


def _environment(pid: int) -> dict[bytes, bytes]:
    words = (read_bytes(f"/proc/{pid}/environ", 65536) or b"").split(b"\0")
    return {name: value for name, _, value in (word.partition(b"=") for word in words)}


def _stat(pid: int) -> Stat | None:
    with contextlib.suppress(ValueError):
        return stat(pid)
    return None


def _with_children(members: list[SessionMember], own: list[tuple[float, int]]) -> dict[int, tuple[float, int]]:
    """Return the CPU and memory of each process together with all below it, from those of each alone."""
    sums: dict[int, tuple[float, int]] = {}
    deeper: list[tuple[int, float, int]] = []
    for one, (cpu, pages) in zip(reversed(members), reversed(own), strict=True):
        while deeper and deeper[-1][0] > one.depth:
            _, more_cpu, more_pages = deeper.pop()
            cpu, pages = cpu + more_cpu, pages + more_pages
        deeper.append((one.depth, cpu, pages))
        sums[one.pid] = cpu, pages
    return sums


def _front(first: Stat, tree: ProcessSnapshot, found: list[int]) -> int:
    """Return the leader of a session's foreground group, else that group's lowest PID, else the session's first."""
    group = [pid for pid in found if tree.stats[pid].pgid == first.front]
    return first.front if first.front in group else min(group, default=found[0] if found else 0)


# -- connections


def parse_sockets(rows: Iterable[str], order: Literal["little", "big"]) -> Iterator[tuple[int, Connection]]:
    """Parse rows of /proc/net/tcp or tcp6 into connections by inode; `order` is the byte order of that machine."""
    for row in rows:
        fields = row.split()
        if len(fields) > 9 and fields[3] == ESTABLISHED:
            here, there = _end(fields[1], order), _end(fields[2], order)
            yield int(fields[9]), Connection(*here, *there)


def _end(text: str, order: Literal["little", "big"]) -> tuple[str, int]:
    """Parse an address and port of /proc/net/tcp, in 32-bit words of that machine's byte order."""
    address, _, port = text.partition(":")
    words = [int(address[at : at + 8], 16).to_bytes(4, order) for at in range(0, len(address), 8)]
    return _plain(ipaddress.ip_address(b"".join(words))), int(port, 16)


def _plain(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> str:
    mapped = getattr(address, "ipv4_mapped", None)
    return str(mapped or address)


def parse_connection(text: str) -> Connection | None:
    """Parse SSH_CONNECTION, which a process can set as it likes; None if it makes no sense."""
    words = text.split()
    if len(words) != 4:
        return None
    try:
        far, here = map(ipaddress.ip_address, words[::2])
        port, mine = map(int, words[1::2])
    except ValueError:
        return None
    if not (0 < port < 65536 and 0 < mine < 65536):
        return None
    return Connection(_plain(here), mine, _plain(far), port)
