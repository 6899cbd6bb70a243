"""`mosrun` and its wrappers: translates their options into those of `omview run`."""

from __future__ import annotations

import os
import random
import re
import signal
from typing import NoReturn

import msgspec

from omcore.common.engine_socket import inside_job
from omcore.errors import CommandNotExecutable, CommandNotFound, EngineUnreachable, Refused
from omcore.types import ClusterView, NodeView
from omview.cli.classic.arguments import Misuse, local, node_of, note, number, omview
from omview.cli.classic.figures import figure, is_up

NO_DECAY = "decay has no meaning any more: the balancer weighs the CPU time so far. Instead: omview run --hint cpu|io"
LOCKS = {"l": False, "L": True, "k": False}  # -k: a shell has no lock that could be inherited
HINTS = {"c": "cpu", "i": "io"}


class Wanted(msgspec.Struct):
    """The parsed options of mosrun."""

    place: str = ""  # "home", "best", or a list of nodes
    anyway: bool = False
    lock: bool | None = None  # None: locked if a node is named
    hint: str = ""
    megabytes: int = 0
    checkpoint: str = ""
    keep: str = ""
    decay: bool = False


def runon(words: list[str]) -> int:
    """Run a command on the node that the first word names."""
    if not words or not words[0].lstrip("-"):
        raise Misuse("a node and a command are needed")
    return mosrun([words[0] if words[0].startswith("-") else f"-j{words[0]}", *words[1:]])


def mosrun(words: list[str]) -> int:
    """Run a command as a job."""
    wanted, command = _parse(words)
    if wanted.decay:
        note(NO_DECAY)
    if inside_job():
        _join_the_job(wanted, command)
    on = _place(wanted)
    locked = wanted.lock if wanted.lock is not None else bool(wanted.place) and on != "best"
    given = {
        "--on": on,
        "--max-moves": "0" if locked else "",
        "--checkpoint": wanted.checkpoint,
        "--keep": wanted.keep,
        "--hint": wanted.hint,
        "--mem": f"{wanted.megabytes}M" if wanted.megabytes else "",
    }
    return omview("run", *(f"{option}={value}" for option, value in given.items() if value), "--", *command)


def _join_the_job(wanted: Wanted, command: list[str]) -> NoReturn:
    """Exec the command inside the current job, as for `nomig cpujob x` or a Makefile that calls mosrun again."""
    if wanted.place not in ("", "best") and not wanted.anyway:
        raise Refused("Inside a job no node can be chosen.", "Start the outer command without mosrun, or add -F.")
    if wanted != Wanted(decay=wanted.decay):
        note("this command becomes a process of the job that calls it, and that job's options hold")
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these at startup
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        kind = CommandNotFound if isinstance(error, FileNotFoundError) else CommandNotExecutable
        raise kind(f"{command[0]}: {error.strerror}") from error


def _parse(words: list[str]) -> tuple[Wanted, list[str]]:
    """Split options from the command.  getopt cannot: `-12` is one option."""
    wanted, rest = Wanted(), list(words)
    while rest and rest[0].startswith("-") and (word := rest.pop(0)) != "--":
        letter, value = word[1:2], word[2:]
        if letter.isdecimal():
            letter, value = "j", word[1:]
        elif letter not in ("j", "m", "t", "d", "A", "N"):
            rest[:0] = [f"-{value}"] if value else []
        elif not value and not (value := rest.pop(0) if rest else ""):
            raise Misuse(f"-{letter} needs a value")
        _take(wanted, letter, value)
    if not rest or not rest[0]:
        raise Misuse("a command is needed")
    return wanted, rest


def _take(wanted: Wanted, letter: str, value: str) -> None:
    match letter:
        case "h" | "b" | "j":
            if wanted.place:
                raise Misuse("only one of -h, -ID, -j and -b can hold")
            wanted.place = {"h": "home", "b": "best"}.get(letter, value)
        case "F":
            wanted.anyway = True
        case "l" | "L" | "k":
            wanted.lock = LOCKS[letter]
        case "c" | "i":
            wanted.hint = HINTS[letter]
        case "m":
            wanted.megabytes = number(value, "-m")
        case "t" | "d":
            number(value, f"-{letter}")
            wanted.decay = True
        case "n" | "s" | "f":
            wanted.decay = True
        case "A":
            wanted.checkpoint = f"{number(value, '-A', 1)}m"
        case "N":
            wanted.keep = str(number(value, "-N", 1))
        case _:
            raise Misuse(f"there is no option {'-' + letter!a}")


def _place(wanted: Wanted) -> str:
    """Return the value for `omview run --on`; "" means this node."""
    if wanted.place in ("home", "0"):
        return ""
    if wanted.place in ("", "best"):
        return "best" if wanted.place or wanted.megabytes else ""
    try:
        named = _listed(local().view, wanted.place)
    except EngineUnreachable:
        if wanted.anyway:
            return "best"
        raise
    reasons = {node.number: _why_not(node, wanted.megabytes) for node in named}
    if able := [node for node, reason in reasons.items() if not reason]:
        return str(random.choice(able))
    if wanted.anyway:
        return "best"
    why = next(iter(reasons.values()), "there is no such node")
    raise Refused(f"Nothing can start on node {wanted.place}: {why}.", "-F starts it elsewhere; omview nodes lists all")


def _listed(view: ClusterView, words: str) -> list[NodeView]:
    """Return the nodes of a list such as 1-4,7; a range may have gaps."""
    found = []
    for word in words.split(","):
        if ends := re.fullmatch(r"([1-9][0-9]{0,8})(?:-([0-9]{1,9}))?", word):
            found += [node for node in view.nodes if int(ends[1]) <= node.number <= int(ends[2] or ends[1])]
        else:
            found.append(node_of(view, word))
    return found


def _why_not(node: NodeView, megabytes: int) -> str:
    if not is_up(node):
        return "it does not answer"
    if figure(node, "mem") < megabytes << 20:
        return f"it has less than {megabytes} MB free"
    settings = node.info.settings
    return settings.guests_why_not if settings.drain or not node.me else ""
