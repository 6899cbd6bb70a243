"""What a user may do to a process or a job, and whether another node's word for a user counts (SECURITY section 7).

Pure: the kernel's answers and the user database's entries come in, a ruling goes out.  Who may signal a process may
signal or lock it; who may read its memory may migrate or adopt it; nobody else.  Which of the two is so the kernel
says, see `omcore.host.users.permissions`.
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


class Deed(Enum):
    """What somebody wants to do to a process; the value is how a refusal calls it."""

    SIGNAL = "signal"
    RENICE = "renice"
    LOCK = "lock"
    MIGRATE = "migrate"
    ADOPT = "adopt"
    EXAMINE = "look into"


class Question(Enum):
    """What the kernel is asked about a user and a process."""

    KILL = "kill"  # may he signal it?
    READ = "read"  # may he read its memory? (ptrace's read access; for a set-uid program a no where KILL is a yes)


QUESTIONS: dict[Deed, Question] = {
    Deed.SIGNAL: Question.KILL,
    Deed.RENICE: Question.KILL,
    Deed.LOCK: Question.KILL,
    Deed.MIGRATE: Question.READ,
    Deed.ADOPT: Question.READ,
    Deed.EXAMINE: Question.READ,
}

_HINTS = {
    Question.KILL: "You may signal what you could kill.",
    Question.READ: "You may move what you could debug: your own processes, but no set-uid programs.",
}


def ruling(deed: Deed, pid: int, error: int) -> OmError | None:
    """What the kernel's answer means: `error` is its errno, 0 for a yes.  None: it may be done."""
    if error == 0:
        return None
    if error in (errno.ESRCH, errno.ENOENT):
        return UsageError(f"Process {pid} has ended.")
    return Refused(f"You may not {deed.value} process {pid}: it is not yours.", _HINTS[QUESTIONS[deed]])


class Known(msgspec.Struct, frozen=True):
    """What this node's user database says about an actor; None: nothing."""

    uid: int | None  # of whom it calls by the actor's name
    name: str | None  # of whom it gives the actor's uid
    login_shell: str = ""
    shells: frozenset[str] = frozenset()  # those that log in (/etc/shells); empty: that is not known
    least_uid: int = 1000
    most_uid: int = 60_000


def is_person(uid: int, least: int, most: int) -> bool:
    """Whether a uid is a person's.  Directory services number people far above `most`, which is UID_MAX."""
    return uid >= least and (uid <= most or uid not in _OF_SERVICES)


def why_not_actor(actor: Actor, known: Known, node: str, sender: str, listed: bool) -> Refused | None:
    """Why `node` does nothing for this user of the node `sender`; None: it acts as him.

    `listed`: `sender` is among this node's `homes`.
    """
    name = clean(actor.name, USER_LIMIT)
    who = name or f"uid {actor.uid}"
    if not listed:
        return Refused(
            f"{node} does nothing for users of {sender}: it is not among its homes.",
            f"root on {node} can add it to homes in /etc/omview/config.toml.",
        )
    if actor.uid == ROOT:
        return Refused(f"{node} does nothing for root of {sender}.", f"Do it on {node} itself.")
    if known.name is None and known.uid is None:
        return Refused(
            f"{node} has no user {who} with the number {actor.uid}.",
            f"Create the user there, with the same ID: useradd -u {actor.uid} {shlex.quote(name) or 'NAME'}",
        )
    if known.uid != actor.uid or known.name != actor.name:
        return Refused(
            _clash(replace(actor, name=name), known, node, sender),
            "Give the user one name and one number on all nodes.",
        )
    if not is_person(actor.uid, known.least_uid, known.most_uid):
        return Refused(f"{who} is a system user: {node} does not act for it.", f"Do it on {node} itself.")
    if known.shells and known.login_shell not in known.shells:
        return Refused(f"{who} may not log in to {node}.", "His shell there is none that logs in (/etc/shells).")
    return None


def why_not_run(actor: Actor, known: Known, users: tuple[str, ...]) -> Refused | None:
    """Why a user of this machine gets no program run; None: he does.  `users`: those whom root lets all the same.

    There is no highest uid here, because directory services number people far above that of /etc/login.defs.
    """
    shell = known.login_shell
    logs_in = shell in known.shells if known.shells else shell.rpartition("/")[2] not in ("", "nologin", "false")
    person = logs_in and actor.uid >= known.least_uid and actor.uid != NOBODY
    if person or actor.uid == ROOT or actor.name in users or str(actor.uid) in users:
        return None
    who = clean(actor.name, USER_LIMIT) or str(actor.uid)
    return Refused(
        f"The engine of all users runs programs for people with a login shell, and {who} is none.",
        f'root can allow it with users = ["{who}"] in /etc/omview/config.toml, from the engine\'s next start.',
    )


def _clash(actor: Actor, known: Known, node: str, sender: str) -> str:
    if known.uid is not None:
        return f"{actor.name} is {known.uid} on {node}, {actor.uid} on {sender}."
    if not actor.name:
        return f"{sender} has no name for the number {actor.uid}, which is {known.name} on {node}."
    return f"The number {actor.uid} is {known.name} on {node}, {actor.name} on {sender}."


def owns(actor: Actor, uid: int) -> bool:
    """Whether a job of the user `uid` is this actor's to signal, lock and move; root of a job's home may, too."""
    return actor.uid in (ROOT, uid)


def listed(words: tuple[str, ...], node: str, number: int) -> bool:
    """Whether a list of nodes in the settings names this one: by its number, the beginning of its key, or "*".

    A name does not count: a node chooses its own.
    """
    return any(
        word == "*" or word == str(number) or (len(word) >= 16 and node.startswith(word.lower())) for word in words
    )
