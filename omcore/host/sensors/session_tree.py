"""Which processes belong to a login, and which work outlives one: in tmux, in screen, or left in the background."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from omcore.host.linux.kernel.yama import ANCESTOR
from omcore.host.linux.proc import tty_name
from omcore.host.linux.procfs import Stat
from omcore.language.programs import MULTIPLEXERS, SHELLS, is_witness

BACKGROUND = "nohup"
_HELPERS = tuple("omview dbus- sshd ssh-agent gpg-agent keyboxd dirmngr scdaemon systemd mosh-server".split())
"""How the names of programs begin that a login leaves behind, but that are nobody's work."""
_AT_A_PROMPT = frozenset(("agetty", "getty", "mingetty", "login"))
"""Programs that lead a terminal before anybody has logged in."""


class Processes(Protocol):
    """What must be read of a host's processes.  Any of them may have ended meanwhile."""

    def uid(self, pid: int) -> int | None:
        """Return the owner of a process; None if it has ended."""
        ...

    def words(self, pid: int) -> bytes:
        """Return the command line of a process as /proc has it; b"" if it has none."""
        ...

    def told(self, pid: int) -> str:
        """Return what sshd told a session about its connection (SSH_CONNECTION), if its environment can be read."""
        ...

    def open_terminals(self, pid: int) -> frozenset[str] | None:
        """Return the terminals that a process has open; None if its descriptors cannot be read."""
        ...

    def has_terminal(self, pid: int, tty: str) -> bool:
        """Return whether the host's terminal of this name is the one of a process, and belongs to its owner."""
        ...

    def ignores_hangup(self, pid: int) -> bool:
        """Return whether a process ignores SIGHUP, as it does below `nohup`."""
        ...

    def was_typed(self, pid: int) -> bool:
        """Return whether a process has the environment of a shell in a terminal window."""
        ...


class SessionMember(NamedTuple):
    """A process of a session."""

    pid: int
    depth: int
    program: bool = False  # the user has started it, and it would move with all below it
    inside: str = ""  # "tmux" or "screen" if it runs in that, and so outlives the login


class ProcessSnapshot(msgspec.Struct):
    """All processes at one moment."""

    host: Processes
    stats: dict[int, Stat]
    below: dict[int, list[int]]
    servers: dict[int, frozenset[str] | None]  # of tmux and screen, with the terminals of their clients
    leaders: set[int]  # of the terminals that are not shown in another one

    @classmethod
    def read(cls, host: Processes, stats: dict[int, Stat]) -> ProcessSnapshot:
        """Arrange the processes, and find the servers and the leaders of terminals among them."""
        tree = cls(host, stats, below={}, servers={}, leaders=set())
        for pid, one in stats.items():
            tree.below.setdefault(one.ppid, []).append(pid)
        for pid, one in stats.items():
            is_server = one.name in MULTIPLEXERS and one.sid == pid and not one.tty
            if is_server and pid in tree.below and not tree._is_in_job(pid):
                tree.servers[pid] = host.open_terminals(pid)
            if one.sid == pid and one.tty and tree._leads_a_login(pid, one):
                tree.leaders.add(pid)
        return tree

    def _leads_a_login(self, pid: int, one: Stat) -> bool:
        """Return whether the leader of a terminal is a login.  sudo, script and tmux show theirs in another one."""
        parent = self.stats.get(one.ppid)
        if parent and (parent.name in MULTIPLEXERS or (parent.tty and parent.pgid == parent.front)):
            return False
        if one.state == "Z" or one.name in _AT_A_PROMPT or self._is_in_job(pid):
            return False
        return self.host.has_terminal(pid, tty_name(one.tty))

    def above(self, pid: int) -> Iterator[int]:
        """Yield the ancestors of a process, the nearest first."""
        for _ in self.stats:  # a PID that is used again can make a circle
            if (pid := self.stats[pid].ppid) not in self.stats:
                return
            yield pid

    def of(self, root: int) -> list[tuple[int, int]]:
        """Return a process and all below it with their depths, parents first.  `omview shell` adds no depth.

        Another login is left out.  So is a server of screen, although the client that has started it is its parent.
        """
        found: list[tuple[int, int]] = []
        todo = [(root, 0)]
        while todo:
            pid, depth = todo.pop()
            found.append((pid, depth))
            todo += [
                (child, depth + (self.stats[pid].name != ANCESTOR))
                for child in sorted(self.below.get(pid, ()), reverse=True)
                if child not in self.servers
                and child not in self.leaders
                and not is_witness(self.stats[child].name, partial(self.host.words, pid))
            ]
        return found

    def of_login(self, leader: int) -> list[SessionMember]:
        """Return the processes of a login, each client followed by its server; those that lost their parent last."""
        first, own = self.stats[leader], self.of(leader)
        known = {pid for parent, _ in own for pid in (parent, *self.below.get(parent, ()))}
        terminal = first.tty, first.sid  # a terminal in a container or pod may have the same number
        if first.tty:
            own += [(pid, 0) for pid, one in self.stats.items() if (one.tty, one.sid) == terminal and pid not in known]
        members: list[SessionMember] = []
        for pid, depth in own:
            is_client = self.stats[pid].name in MULTIPLEXERS
            is_program = depth == 1 or (depth == 0 and not first.tty)
            members.append(SessionMember(pid, depth, is_program and not is_client))
            if is_client and (server := self._server_of(pid)) and all(one.pid != server for one in members):
                members += self.of_server(server, depth + 1)
        return members

    def of_server(self, server: int, depth: int = 0) -> list[SessionMember]:
        """Return a server and all that runs in its windows."""
        kind, members, in_shell = MULTIPLEXERS[self.stats[server].name], [], False
        for pid, level in self.of(server):
            if level == 1:
                in_shell = self.stats[pid].name in SHELLS | {ANCESTOR}
            members.append(
                SessionMember(pid, depth + level, level == 1 + in_shell and self.stats[pid].state != "Z", kind)
            )
        return members

    def _server_of(self, client: int) -> int | None:
        """Return the server that has a client's terminal open; where that cannot be seen, its owner's only one."""
        one = self.stats[client]
        alike = [pid for pid in self.servers if MULTIPLEXERS[self.stats[pid].name] == MULTIPLEXERS[one.name]]
        own = [pid for pid in alike if self.host.uid(pid) == self.host.uid(client)]
        if len(own) == 1 and self.servers[own[0]] is None:
            return own[0]
        serving = (
            pid for pid in own if tty_name(one.tty) in (self.servers[pid] or ()) or self.stats[pid].ppid == client
        )
        return next(serving, None)

    def detached(self, taken: Iterable[int]) -> Iterator[tuple[str, list[SessionMember]]]:
        """Yield the kind and the processes of each server and background program that is in no login."""
        known = set(taken)
        for pid, one in sorted(self.stats.items()):
            if pid in known:
                continue
            if pid in self.servers:
                yield MULTIPLEXERS[one.name], self.of_server(pid)
            elif self._is_left_behind(pid, one):
                yield BACKGROUND, [SessionMember(member, depth, not depth) for member, depth in self.of(pid)]

    def _is_left_behind(self, pid: int, one: Stat) -> bool:
        """Return whether a process has outlived the shell that started it.  A daemon has no trace of a login."""
        parent = self.stats.get(one.ppid)
        if one.tty or parent is None or parent.sid == one.sid or one.state == "Z":
            return False
        if one.name.startswith(_HELPERS) or one.name in MULTIPLEXERS:
            return False
        host = self.host
        if one.sid == pid:  # after `setsid`, but most services are like that too
            is_orphan = one.ppid == 1 or parent.name in ("systemd", ANCESTOR)
            left = (one.ppid == 1 and bool(host.told(pid))) or (is_orphan and host.was_typed(pid))
        else:
            has_ended = (leader := self.stats.get(one.sid)) is None or leader.state == "Z"  # tmux may reap it late
            left = has_ended and (host.ignores_hangup(pid) or bool(host.told(pid)) or host.was_typed(pid))
        return left and not self._is_in_job(pid) and not _is_engine(self.host.words(pid))

    def _is_in_job(self, pid: int) -> bool:
        return any(self.stats[one].name == "omview-pod" for one in (pid, *self.above(pid)))


def _is_engine(words: bytes) -> bool:
    return b"omview" in words and b"\0serve" in words
