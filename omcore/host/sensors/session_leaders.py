"""Finds the logins among a host's processes: sshd's sessions, and whatever else leads the session of a terminal.

No list of programs decides what a login is, since mosh, editors, VPNs and desktops all bring their own.  A login's
ancestors give only its label.  Names can be forged, so a login belongs to the owner of its first process.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from omcore.common.text import clean
from omcore.host.linux.proc import tty_name
from omcore.host.sensors.session_tree import ProcessSnapshot
from omcore.language.programs import SHELLS

SSHD = frozenset(("sshd", "sshd-session"))
LOGINS = SSHD | {"login"}
"""Names of the processes that hold a session for another user."""
CONSOLE = "console"
_LABEL_CHARS = 20
_KNOWN = (("mosh-server", "mosh"), (".vscode-server", "VS Code"), ("tailscaled", "Tailscale"))
"""A part of the command of a program that serves terminals, and its usual name."""
# The title of the process that serves a session; "[priv]" is its privileged monitor.
_TITLE = re.compile(r"sshd(?:-session)?: (\S+?)@(\S+)")
_WITHOUT_TERMINAL = ("notty", "internal-sftp")


class Login(NamedTuple):
    """A login, by its PIDs."""

    holder: int  # the login ends with it
    leader: int  # its first process; the holder itself if it has none
    through: str = ""  # the program that serves its terminal, unless that is sshd or the console


def find_logins(tree: ProcessSnapshot) -> list[Login]:
    """Return all logins, the oldest first."""
    holders = {pid for pid in tree.stats if _is_holder(pid, tree)}
    forked = {pid for pid in holders if tree.stats[pid].name in SSHD and tree.stats[pid].ppid in holders}
    held = [
        Login(holder, leader, _label(holder, tree) if tree.stats[holder].name == "login" else "")
        for holder in holders - forked
        for leader in _leaders(holder, tree)
    ]
    taken = {pid for login in held for pid in (login.holder, login.leader)}
    others = [Login(leader, leader, _label(leader, tree)) for leader in tree.leaders - taken]
    return sorted((*held, *others), key=lambda login: (tree.stats[login.holder].start, login.holder, login.leader))


def _leaders(holder: int, tree: ProcessSnapshot) -> list[int]:
    """Return the first processes of a holder's logins, but for one to which sshd has yet to give its terminal."""

    def is_waiting(pid: int) -> bool:
        one = tree.stats[pid]  # its title is read later than this, when it may have become the user's program
        return one.name in SSHD and not one.tty and _served(pid, tree) not in _WITHOUT_TERMINAL

    return [pid for pid in tree.below.get(holder) or [holder] if not is_waiting(pid)]


def is_below_sshd(pid: int, tree: ProcessSnapshot) -> bool:
    """Return whether a process is an sshd, or descends from one."""
    return any(tree.stats[one].name in SSHD for one in (pid, *tree.above(pid)))


def known_server(commands: Iterable[str]) -> str:
    """Return the usual name of the first of these commands that is known to serve terminals, or ""."""
    return next((name for command in commands for part, name in _KNOWN if part in command.partition(" ")[0]), "")


def _label(pid: int, tree: ProcessSnapshot) -> str:
    """Return the name of the program that serves the terminal of a process; "" at the console."""
    if not any(tty_name(tree.stats[one].tty).startswith("pts/") for one in (pid, *tree.below.get(pid, ()))):
        return ""
    servers = [one for one in tree.above(pid) if one != 1 and tree.stats[one].name not in SHELLS | {"login"}]
    nearest = tree.stats[servers[0]].name if servers else "terminal"
    return known_server(_programs(servers[:1], tree)) or clean(nearest, _LABEL_CHARS)


def _programs(pids: Iterable[int], tree: ProcessSnapshot) -> Iterator[str]:
    for pid in pids:
        yield tree.stats[pid].name
        yield tree.host.words(pid).partition(b"\0")[0].decode(errors="replace")


def _is_holder(pid: int, tree: ProcessSnapshot) -> bool:
    """Return whether a process is a login run by root, or serves a session for an sshd of root or of its own user."""
    one = tree.stats[pid]
    if one.name not in LOGINS:
        return False
    parent = tree.stats.get(one.ppid)
    mine = tree.host.uid(pid)
    above = tree.host.uid(one.ppid) if one.ppid else 0
    if mine is None or above is None:
        return False
    if one.name == "login":
        return mine == 0 and any(tree.stats[child].tty for child in tree.below.get(pid, ()))
    if parent is None or parent.name not in SSHD or above not in (0, mine):
        return False
    return bool(_served(pid, tree))


def _served(pid: int, tree: ProcessSnapshot) -> str:
    """Return what an sshd serves by its title, such as "pts/3" or "notty"; "" if it is no session."""
    title = _TITLE.fullmatch(tree.host.words(pid)[:256].rstrip(b"\0").decode(errors="replace"))
    return title[2] if title else ""
