"""Rules for what a user may do to a process or job, and when a node may speak for a user (docs/design/security.md).

Pure: decides from the kernel's answers and the user database.  A user who may signal a process may
signal or lock it; only one who may read its memory may migrate or adopt it.  The kernel is asked about
both in `omcore.users.permissions`.
"""

from __future__ import annotations

import errno
import shlex
from enum import Enum

import msgspec

from omcore.common.text import USER_LIMIT, clean
from omcore.errors import OmError, Refused, UsageError
from omcore.types import Actor, replace

ROOT = 0
NOBODY = 65534
_OF_SERVICES = range(61_184, 65_536)  # systemd's dynamic users, and nobody


class ProcessAction(Enum):
    """An action on a process; the value is the verb used in a refusal."""

    SIGNAL = "signal"
    RENICE = "renice"
    LOCK = "lock"
    MIGRATE = "migrate"
    ADOPT = "adopt"
    EXAMINE = "look into"


class AccessKind(Enum):
    """The kind of access to a process that a permission check tests."""

    KILL = "kill"  # may the user signal it?
    READ = "read"  # may the user read its memory? (ptrace read access; unlike KILL, denied for a set-uid program)


QUESTIONS: dict[ProcessAction, AccessKind] = {
    ProcessAction.SIGNAL: AccessKind.KILL,
    ProcessAction.RENICE: AccessKind.KILL,
    ProcessAction.LOCK: AccessKind.KILL,
    ProcessAction.MIGRATE: AccessKind.READ,
    ProcessAction.ADOPT: AccessKind.READ,
    ProcessAction.EXAMINE: AccessKind.READ,
}

_HINTS = {
    AccessKind.KILL: "You may signal what you could kill.",
    AccessKind.READ: "You may move what you could debug: your own processes, but no set-uid programs.",
}


def ruling(action: ProcessAction, pid: int, error: int) -> OmError | None:
    """Convert the errno of a permission check to an error; None if the action is allowed."""
    if error == 0:
        return None
    if error in (errno.ESRCH, errno.ENOENT):
        return UsageError(f"Process {pid} has ended.")
    return Refused(f"You may not {action.value} process {pid}: it is not yours.", _HINTS[QUESTIONS[action]])


class Known(msgspec.Struct, frozen=True):
    """The local passwd data for the name and uid of another node's user; None where there is no entry."""

    uid: int | None  # the local uid for the actor's name
    name: str | None  # the local name for the actor's uid
    login_shell: str = ""
    shells: frozenset[str] = frozenset()  # login shells from /etc/shells; empty if unknown
    least_uid: int = 1000
    most_uid: int = 60_000


def is_person(uid: int, least: int, most: int) -> bool:
    """Return whether a uid is a person's.  Directory services number people far above `most`, which is UID_MAX."""
    return uid >= least and (uid <= most or uid not in _OF_SERVICES)


def why_not_actor(actor: Actor, known: Known, node: str, sender: str, listed: bool) -> Refused | None:
    """Return why `node` refuses to act for this user of the node `sender`, or None.

    `listed`: `sender` is among this node's `homes`.
    """
    name = clean(actor.name, USER_LIMIT)
    who = name or f"uid {actor.uid}"
    if not listed:
        return Refused(
            f"{node} does not act for users of {sender}: it is not among its homes.",
            f"root on {node} can add it to homes in /etc/omview/config.toml.",
        )
    if actor.uid == ROOT:
        return Refused(f"{node} does not act for root of {sender}.", f"Do it on {node} itself.")
    if known.name is None and known.uid is None:
        return Refused(
            f"{node} has no user {who} with the number {actor.uid}.",
            f"Create the user there, with the same ID: useradd -u {actor.uid} {shlex.quote(name or 'NAME')}",
        )
    if known.uid != actor.uid or known.name != actor.name:
        return Refused(
            _clash(replace(actor, name=name), known, node, sender),
            "Give the user one name and one number on all nodes.",
        )
    if not is_person(actor.uid, known.least_uid, known.most_uid):
        return Refused(f"{who} is a system user: {node} does not act for it.", f"Do it on {node} itself.")
    if known.shells and known.login_shell not in known.shells:
        return Refused(f"{who} may not log in to {node}.", "Give the user a shell from /etc/shells there.")
    return None


def why_not_run(actor: Actor, known: Known, users: tuple[str, ...]) -> Refused | None:
    """Return why a local user may not run programs, or None.  `users` lists the exceptions that root allows.

    There is no highest uid here, because directory services number people far above that of /etc/login.defs.
    """
    shell = known.login_shell
    logs_in = shell in known.shells if known.shells else shell.rpartition("/")[2] not in ("", "nologin", "false")
    person = logs_in and actor.uid >= known.least_uid and actor.uid != NOBODY
    if person or actor.uid == ROOT or actor.name in users or str(actor.uid) in users:
        return None
    who = clean(actor.name, USER_LIMIT) or str(actor.uid)
    return Refused(
        f"The engine for all users runs programs for people with a login shell, and {who} is not one.",
        f'root can allow it with users = ["{who}"] in /etc/omview/config.toml, from the engine\'s next start.',
    )


def _clash(actor: Actor, known: Known, node: str, sender: str) -> str:
    if known.uid is not None:
        return f"{actor.name} is {known.uid} on {node}, {actor.uid} on {sender}."
    if not actor.name:
        return f"{sender} has no name for the number {actor.uid}, which is {known.name} on {node}."
    return f"The number {actor.uid} is {known.name} on {node}, {actor.name} on {sender}."


def owns(actor: Actor, uid: int) -> bool:
    """Return whether the actor may signal, lock and move a job of `uid`: its owner and root of its home may."""
    return actor.uid in (ROOT, uid)


def listed(words: tuple[str, ...], node: str, number: int) -> bool:
    """Return whether a node list in the settings matches a node by number, key prefix or "*".

    A name does not count: a node chooses its own.
    """
    return any(
        word == "*" or word == str(number) or (len(word) >= 16 and node.startswith(word.lower())) for word in words
    )
