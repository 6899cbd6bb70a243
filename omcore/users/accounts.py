"""This machine's user database: the name and groups of a uid, and what it says about users of other nodes."""

from __future__ import annotations

import contextlib
import os
import pwd
import re
from functools import cache, lru_cache
from pathlib import Path

from omcore.host.linux import procfs
from omcore.types import Account, Actor
from omcore.users import cgroups
from omcore.users.rules import Known, is_person

SHELLS, LOGIN, SUBUID = Path("/etc/shells"), Path("/etc/login.defs"), Path("/etc/subuid")


def actor_of(uid: int) -> Actor:
    """Return the identity of a local uid, as it is sent to other nodes."""
    try:
        return Actor(uid, pwd.getpwuid(uid).pw_name)
    except KeyError:
        return Actor(uid)


def account_of(uid: int, gid: int | None = None) -> Account | None:
    """Return the account with whose rights the engine acts for a uid; the groups are those of this machine.

    A uid without an entry has only the `gid` that the kernel reported for its process; None without that.
    """
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:
        return None if gid is None else Account(uid, gid)
    groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
    return Account(uid, entry.pw_gid, tuple(sorted(set(groups))))


def person_of(uid: int) -> int:
    """Return the user responsible for a uid, which may be one of their subordinate uids in /etc/subuid."""
    with contextlib.suppress(OSError, KeyError):
        for owner, uids in _subordinates(SUBUID, SUBUID.stat().st_mtime_ns):
            if uid in uids and not actor_of(uid).name:
                # Root's containers must not get root's share, which is unlimited.
                return (int(owner) if owner.isdecimal() else pwd.getpwnam(owner).pw_uid) or uids.start
    return uid


@lru_cache(maxsize=1)
def _subordinates(path: Path, _changed: int) -> list[tuple[str, range]]:
    lines = re.findall(r"^([^:\n]+):(\d+):(\d+)$", path.read_text(errors="replace"), re.MULTILINE)
    return [(owner, range(int(first), int(first) + int(count))) for owner, first, count in lines]


def known(actor: Actor) -> Known:
    """Look up the name and uid of another node's user in the local user database, to check that they match."""
    uid, name, shell = None, None, ""
    with contextlib.suppress(KeyError, ValueError):
        uid = pwd.getpwnam(actor.name).pw_uid if actor.name else None
    with contextlib.suppress(KeyError, OverflowError):
        entry = pwd.getpwuid(actor.uid)
        name, shell = entry.pw_name, entry.pw_shell or "/bin/sh"
    least, most = _limits()
    return Known(uid, name, shell, _shells(), least, most)


def is_ordinary(uid: int) -> bool:
    """Test if a uid is a person's, and neither root's nor a system account's."""
    return is_person(uid, *_limits())


@cache
def _limits() -> tuple[int, int]:
    """Return the range of uids for people, as opposed to services."""
    try:
        text = LOGIN.read_text(errors="replace")
    except OSError:
        text = ""
    found = dict(re.findall(r"^\s*(UID_MIN|UID_MAX)\s+(\d+)", text, re.MULTILINE))
    return int(found.get("UID_MIN", 1000)), int(found.get("UID_MAX", 60_000))


def _shells() -> frozenset[str]:
    try:
        lines = SHELLS.read_text(errors="replace").splitlines()
    except OSError:
        return frozenset()
    words = (line.partition("#")[0].strip() for line in lines)
    return frozenset(word for word in words if word and os.path.basename(word) not in ("nologin", "false"))


def owner_of(pid: int) -> Account | None:
    """Return the owner of a process, unless that is root.  As that user, root can signal it without a capability.

    This goes by the real uid, since that user may also signal a set-uid program.
    """
    uid = int(procfs.status_or_empty(pid).get("Uid", "0").split()[0])
    return Account(uid, uid) if uid else None


def account_of_process(pid: int) -> Account | None:
    """Return the account of a process by its real uid, with its own groups; None for root's, or if it ended."""
    found = procfs.status_or_empty(pid)
    if not found or (uid := int(found["Uid"].split()[0])) == 0:
        return None
    return Account(uid, int(found["Gid"].split()[0]), tuple(map(int, found["Groups"].split())), cgroups.of_process(pid))
