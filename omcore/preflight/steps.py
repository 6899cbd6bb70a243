"""The preflight checks of source and destination as one call each, so that a subprocess can run them as a user.

A system engine runs them as the job's owner, so that they reveal nothing that the owner may not see.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from omcore.host.criu import Criu
from omcore.preflight import workers
from omcore.preflight.findings import examine
from omcore.preflight.job_facts import Findings
from omcore.preflight.needs import Needs, check_needs, image_room, needs_of
from omcore.preflight.preflight import judge
from omcore.preflight.processors import use_of
from omcore.preflight.room import needs_images, streamed_bytes
from omcore.protocol.messages.moves import Counts
from omcore.types import Check, Machine, Movable, replace


class Look(msgspec.Struct, frozen=True):
    """A request to check whether a process tree can move, and what it needs on another node."""

    pid: int
    tcp: str
    system_v: tuple[int, int, int]
    images: str  # where its image would be written
    criu: tuple[int, ...]
    machine: Machine | None
    spaces: dict[str, str] = {}  # of process 1, which not everybody may read
    part: bool = False  # it is to leave its job alone
    glance: bool = False  # no move depends on the answer
    history: str = ""  # of its processors
    mixed: bool = False  # the cluster has several kinds of processors
    workers: bool = False  # it may become a worker, which takes x86-64
    no_live_tmp: str = ""  # why no process can leave this job as a worker
    live_tmp: Literal["", "childless", "any"] = ""  # which part gets a live /tmp without a sign that it needs one
    samples: bool = False  # measure how busy a worker's semaphores are, which takes 50 to 500 ms
    rootless: bool = False  # CRIU would save it without any capability
    from_outside: bool = False  # check only its surroundings: Yama would deny the rest, and log that
    may_stream: bool = False


class Seen(msgspec.Struct, frozen=True):
    """The answer to `Look`: the verdict, its reasons, and what the job needs at a destination."""

    movable: Movable
    checks: tuple[Check, ...]
    needs: Needs
    rss_bytes: int
    tasks: int
    streamed_bytes: int = 0
    counts: Counts = Counts()


class Compare(msgspec.Struct, frozen=True):
    """Asks whether this machine has what a job needs; with `files`, its files are compared too."""

    needs: Needs
    criu: tuple[int, ...]
    room_bytes: int
    images: str
    machine: Machine | None
    program: Criu | None
    files: bool
    streamed_bytes: int = 0


def look(question: Look) -> Seen:
    """Examine and judge a process tree; blocks for some milliseconds."""
    findings = examine(question.pid, question.glance)
    findings.own_sysv = question.system_v
    return judged(findings, question)


def judged(findings: Findings, question: Look) -> Seen:
    """Judge the findings about a tree, and check that this node has room for its image."""
    movable, checks = judge(findings, question.tcp)
    if not question.part and (held := tuple(workers.of_pod(findings))):
        movable, checks = Movable.FIX if movable in (Movable.YES, Movable.LOSS) else movable, (*held, *checks)
    if findings.worker and question.part and (lost := tuple(workers.losses(findings))):
        movable, checks = Movable.LOSS if movable is Movable.YES else movable, (*lost, *checks)
    use = use_of(question.history, findings.tasks if question.mixed and not question.glance else [])
    needs = replace(needs_of(findings, question.criu, question.machine), processor=use)
    streamed = 0
    if question.may_stream and not needs_images(findings, question.part):
        streamed = streamed_bytes((task.pid for task in findings.tasks), findings.rss_bytes)
    room = tuple(image_room(findings.rss_bytes - streamed, question.images))
    if room:
        movable = Movable.FIX if movable in (Movable.YES, Movable.LOSS) else movable
    return Seen(
        movable=movable,
        checks=(*room, *checks),
        needs=needs,
        rss_bytes=findings.rss_bytes,
        tasks=len(findings.tasks),
        streamed_bytes=streamed,
        counts=Counts(findings.threads, findings.mappings, findings.descriptors, len(findings.sockets)),
    )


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
        streamed_bytes=question.streamed_bytes,
    )
