"""The preflight checks of source and destination as one call each, so that the helper can run them as a user.

What a user may not see he is not told: on a node of all users they are asked as the job's owner.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from omcore import errors
from omcore.checkpoint.criu import Criu
from omcore.checkpoint.findings import examine
from omcore.checkpoint.job_facts import Findings
from omcore.checkpoint.needs import Needs, check_needs, image_room, needs_of
from omcore.checkpoint.preflight import judge
from omcore.errors import OmError
from omcore.protocol.codec import pack, unpack
from omcore.types import Account, Check, Machine, Movable
from omcore.users.helper import DEED_S, Helper


class Look(msgspec.Struct, frozen=True):
    """A question about the tree of a process: can it move, and what does it need elsewhere?"""

    pid: int
    tcp: str
    system_v: tuple[int, int, int]
    images: str  # where its image would be written
    criu: tuple[int, ...]
    machine: Machine | None
    spaces: dict[str, str] = {}  # of process 1, which not everybody may read
    part: bool = False  # it is to leave its job alone
    glance: bool = False  # no move depends on the answer


class Seen(msgspec.Struct, frozen=True):
    """The answer to `Look`: the verdict, its reasons, and what the job needs at a destination."""

    movable: Movable
    checks: tuple[Check, ...]
    needs: Needs
    rss_bytes: int
    tasks: int


class Compare(msgspec.Struct, frozen=True):
    """Asks whether this machine has what a job needs; with `files`, its files are compared too."""

    needs: Needs
    criu: tuple[int, ...]
    room_bytes: int
    images: str
    machine: Machine | None
    program: Criu | None
    files: bool


def look(question: Look) -> Seen:
    """Examine and judge a process tree; blocks for some milliseconds."""
    findings = examine(question.pid, question.glance)
    findings.own_sysv = question.system_v
    return judged(findings, question)


def judged(findings: Findings, question: Look) -> Seen:
    """Judge the findings about a tree, and check that this node has room for its image."""
    movable, checks = judge(findings, question.tcp)
    needs = needs_of(findings, question.criu, question.machine)
    room = tuple(image_room(findings.rss_bytes, question.images))
    if room:
        movable = Movable.FIX if movable in (Movable.YES, Movable.LOSS) else movable
    return Seen(movable, (*room, *checks), needs, findings.rss_bytes, len(findings.tasks))


def compare(question: Compare) -> tuple[Check, ...]:
    """Check a job's needs against this machine; empty if nothing is missing.  Blocking."""
    return check_needs(
        question.needs,
        question.criu,
        question.room_bytes,
        question.images,
        machine=question.machine,
        program=question.program,
        files=question.files,
    )


def look_as(helper: Helper | None, account: Account | None, question: Look) -> Seen:
    """Run `look` with the rights of `account`, or with our own if there is no helper or account."""
    if helper is None or account is None:
        return look(question)
    return unpack(ask_as(helper, account, "look", pack(question)), Seen)


def compare_as(helper: Helper | None, account: Account | None, question: Compare) -> tuple[Check, ...]:
    """Run `compare` with the rights of `account`, or with our own if there is no helper or account."""
    if helper is None or account is None:
        return compare(question)
    return unpack(ask_as(helper, account, "compare", pack(question)), tuple[Check, ...])


def ask_as(
    helper: Helper,
    account: Account,
    deed: str,
    question: bytes,
    patience: float = DEED_S,
    descriptors: tuple[int, ...] = (),
) -> bytes:
    """Have the helper run `deed` as a user; returns the packed answer, or raises the deed's error here."""
    answer = helper.ask(account, deed, descriptors, patience, question=question)
    if "error" in answer:
        kind = getattr(errors, answer["error"], OmError)
        raise (kind if isinstance(kind, type) and issubclass(kind, OmError) else OmError)(*answer["text"])
    return bytes(answer["said"])


def answered(question: bytes, deed: Callable[[bytes], object]) -> dict[str, Any]:
    """The other end of `ask_as`: what the deed returned, packed, or the error that it raised."""
    try:
        return {"said": pack(deed(question))}
    except OmError as error:
        return {"error": type(error).__name__, "text": [error.text, error.hint]}


def deeds(become: Callable[[Any], None]) -> dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]]:
    """The handlers for `look` and `compare` that the helper offers, by name."""

    def answer(task: dict[str, Any], ask: Callable[[bytes], object]) -> dict[str, Any]:
        become(task["as"])
        return answered(task["question"], ask)

    return {
        "look": lambda task, _: answer(task, lambda question: look(unpack(question, Look))),
        "compare": lambda task, _: answer(task, lambda question: compare(unpack(question, Compare))),
    }
