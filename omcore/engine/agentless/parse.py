"""Parser for the answers of `there.sh`.  Another machine sent them, so every value is checked and bounded.  Pure.

Functions raise `ValueError` for malformed input.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Literal

import msgspec

from omcore.common.text import clean
from omcore.host.linux.proc import PAGE_BYTES
from omcore.host.linux.procfs import Stat, parse_stat
from omcore.host.sensors.logins import parse_who
from omcore.host.sensors.session_leaders import LOGINS
from omcore.host.sensors.session_scan import parse_sockets
from omcore.language.programs import MULTIPLEXERS
from omcore.types import Connection, LoadSample, replace

MOST_PROCESSES = 20_000
MOST_NUMBER = 1 << 53
"""Upper bound for counters: above any real value, and small enough for all JSON readers."""
MOST_CORES = 1 << 16


class MachineFacts(msgspec.Struct, frozen=True):
    """Facts about a watched machine that do not change while it runs."""

    cores: int
    page_bytes: int
    system: str  # "Linux 6.1.0 x86_64"
    order: Literal["little", "big"]
    came: str  # SSH_CONNECTION of our login


def machine(lines: Iterable[str]) -> MachineFacts:
    """Parse the fixed facts about a machine, which `there.sh` prints for the question `machine`."""
    told = dict(line.partition(" ")[::2] for line in lines)
    return MachineFacts(
        cores=_between(1, int(told["cores"]), MOST_CORES),
        page_bytes=_between(1024, int(told["page"]), 1 << 20),
        system=clean(told["system"], 200),
        order="little" if told["order"].strip() == "1" else "big",
        came=told["came"][:200],
    )


def texts(lines: Iterable[str]) -> dict[str, str]:
    """Parse "PATH:TEXT" lines, and return the text of each file by its path."""
    found: dict[str, list[str]] = {}
    for line in lines:
        path, colon, text = line.partition(":")
        if colon and path.startswith("/"):
            found.setdefault(path, []).append(text)
    return {path: "\n".join(rows) for path, rows in found.items()}


def bounded(sample: LoadSample) -> LoadSample:
    """Return a load sample if all its values are in range; otherwise raise ValueError."""
    figures = [getattr(sample, name) for name in LoadSample.__struct_fields__]
    if not all(figure is None or 0 <= figure < MOST_NUMBER for figure in figures):
        raise ValueError("a load value is out of range")
    return sample


def processes(lines: Iterable[str], page_bytes: int) -> dict[int, Stat]:
    """Parse the process list from `there.sh` into a stat for each PID; sizes are in the local machine's pages."""
    found: dict[int, Stat] = {}
    for path, text in texts(lines).items():
        one = parse_stat(text.encode(errors="surrogateescape"))
        numbers = (value for value in msgspec.structs.astuple(one) if isinstance(value, int))
        if len(found) == MOST_PROCESSES or len(one.state) != 1 or any(abs(n) >= MOST_NUMBER for n in numbers):
            raise ValueError("invalid process list")
        found[_pid(path)] = replace(one, rss_pages=one.rss_pages * page_bytes // PAGE_BYTES, tail=b"")
    return found


class ProcessNames(msgspec.Struct, frozen=True):
    """User and command line of some processes."""

    uids: dict[int, int] = {}
    users: dict[int, str] = {}  # by uid
    words: dict[int, bytes] = {}  # with blanks where /proc has zeros


def names(lines: Iterable[str]) -> ProcessNames:
    """Parse the users and command lines of processes, as `there.sh` prints them."""
    told = ProcessNames()
    for path, text in texts(lines).items():
        pid = _pid(path)
        if path.endswith("/cmdline"):
            told.words[pid] = text.rstrip(" ").encode(errors="surrogateescape")
        else:
            uid, _, user = text.partition(" ")
            told.uids[pid] = _between(0, int(uid), 1 << 32)
            told.users[told.uids[pid]] = user if user != "UNKNOWN" else uid
    return told


class ToldHost(msgspec.Struct):
    """A remote machine's processes and logins, from `there.sh`.  Implements `omcore.host.sensors.session_scan.Host`."""

    stats: dict[int, Stat]
    known: ProcessNames
    order: Literal["little", "big"]
    up_s: float
    rows: list[str] = []  # of its tables of connections
    held: dict[int, list[int]] = {}
    came: dict[int, str] = {}
    hosts: dict[str, str] = {}
    typed: dict[str, int] = {}  # Unix seconds, by that machine's clock
    now: int = 0

    def hear(self, lines: Iterable[str]) -> None:
        """Parse and store what `there.sh` prints about the machine's logins."""
        for line in lines:
            path, _, text = line.partition(":")
            first, _, rest = line.partition(" ")
            if path.startswith("/proc/net/tcp"):
                self.rows.append(text)
            elif path.endswith("/environ"):
                self.came.setdefault(_pid(path), text.partition("=")[2])
            elif path.startswith("/dev/pts/"):
                self.typed[path[5:]] = int(text)
            elif line.startswith("/proc/") and " -> socket:[" in line:
                self.held.setdefault(_pid(first), []).append(int(line.rpartition("[")[2].rstrip("]")))
            elif first == "now":
                self.now = int(rest)
            elif first == "who":
                self.hosts |= parse_who(rest[:400])

    def processes(self) -> dict[int, Stat]:
        """Return the stat of each process, by PID."""
        return self.stats

    def uid(self, pid: int) -> int | None:
        """Return the owner of a process; None if unknown."""
        return self.known.uids.get(pid)

    def user(self, uid: int) -> str:
        """Return a user's name, or else the UID as text."""
        return self.known.users.get(uid, str(uid))

    def words(self, pid: int) -> bytes:
        """Return the command line of a process; b"" if unknown."""
        return self.known.words.get(pid, b"")

    def connections(self) -> Mapping[int, Connection]:
        """Return the established TCP connections by the inode of their socket."""
        return dict(parse_sockets(self.rows, self.order))

    def sockets(self, pid: int) -> Iterable[int]:
        """Return the inodes of the sockets of a process."""
        return self.held.get(pid, ())

    def open_terminals(self, pid: int) -> frozenset[str] | None:
        """Return None, because `there.sh` does not report that."""
        return None

    def has_terminal(self, pid: int, tty: str) -> bool:
        """Return True: `there.sh` does not report that, and nothing is written to these terminals."""
        return True

    def ignores_hangup(self, pid: int) -> bool:
        """Return False, because `there.sh` does not report that."""
        return False

    def was_typed(self, pid: int) -> bool:
        """Return False, because `there.sh` does not report that."""
        return False

    def told(self, pid: int) -> str:
        """Return SSH_CONNECTION from the environment of a process; "" if unknown."""
        return self.came.get(pid, "")

    def logins(self) -> Mapping[str, str]:
        """Return the remote host of each terminal, according to the login records."""
        return self.hosts

    def idle_s(self, tty: str) -> float | None:
        """Return the seconds since a terminal was last read from; None if unknown."""
        return float(max(0, self.now - self.typed[tty])) if tty in self.typed else None

    def uptime_s(self) -> float:
        """Return the seconds since the machine booted."""
        return self.up_s


def of_logins(stats: Mapping[int, Stat]) -> tuple[set[int], set[int]]:
    """Return the PIDs to query to find login sessions: for their user and command line, and for their sockets."""
    holders = {pid for pid, one in stats.items() if one.name in LOGINS}
    leaders = {pid for pid, one in stats.items() if one.ppid in holders or (one.tty and one.sid == pid)}
    clients = {pid for pid, one in stats.items() if one.name == "ssh"}
    above = {stats[pid].ppid for pid in holders | leaders} & stats.keys()
    servers = {pid for pid, one in stats.items() if one.name in MULTIPLEXERS}
    inside = {pid for pid, one in stats.items() if one.tty} | set(_below(stats, leaders)) | servers
    return holders | leaders | clients | above | inside, holders | leaders | clients


def _below(stats: Mapping[int, Stat], roots: set[int]) -> Iterator[int]:
    below: dict[int, list[int]] = {}
    for pid, one in stats.items():
        below.setdefault(one.ppid, []).append(pid)
    seen: set[int] = set()
    todo = list(roots)
    while todo:
        pid = todo.pop()
        if pid not in seen:
            seen.add(pid)
            yield pid
            todo += below.get(pid, ())


def _pid(path: str) -> int:
    """Return the PID in a path below /proc."""
    return _between(1, int(path.split("/")[2]), 1 << 32)


def _between(least: int, number: int, most: int) -> int:
    if not least <= number < most:
        raise ValueError("a number is out of range")
    return number
