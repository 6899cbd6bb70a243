"""The steps of an adoption that run as the process's owner: inspect it, and save it.

A system engine runs them in a child of its helper, so the kernel decides what may be read and root makes no image. The
user also owns the cgroup, which their CRIU must freeze and thaw.  Other engines run them directly.  Blocking.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import msgspec

from omcore.adoption import idle_files, image, own_positions, paged_memory, shared_ports, system_v, trapping
from omcore.adoption.part_rules import may_leave, needs_forwarding
from omcore.adoption.rules import replaceable
from omcore.capture import failures
from omcore.capture.criu_images import log_of
from omcore.capture.kinds.descriptors import datagrams
from omcore.capture.kinds.memory import nameless
from omcore.capture.kinds.time import alarms
from omcore.capture.tracing import interrupted_calls
from omcore.errors import BUG, CheckpointFailed, Refused
from omcore.host.criu import Criu, explain, last_errors
from omcore.host.linux import freezer
from omcore.preflight import live_tmp, relayed_sockets, workers
from omcore.preflight.connections import neighbours, stdin_at_eof
from omcore.preflight.descriptors import READS_KEYS
from omcore.preflight.findings import examine
from omcore.preflight.job_facts import Findings
from omcore.preflight.needs import needs_of
from omcore.preflight.shared_objects import WITH_STATE, add_shared_objects
from omcore.preflight.steps import Look, Seen, judged
from omcore.preflight.surroundings import End, Surroundings
from omcore.preflight.survey import look_at
from omcore.shim.exec import CRIU_ENVIRONMENT
from omcore.types import Check, Movable, replace
from omcore.users.run_as import DUMP_S


class Inspection(msgspec.Struct, frozen=True):
    """What a process shares with others, and the obstacles to its adoption.  `seen` is None unless it is alive."""

    standing: Surroundings
    checks: tuple[Check, ...] = ()
    seen: Seen | None = None
    waits: interrupted_calls.Seen = ()


class Save(msgspec.Struct, frozen=True):
    """The request to save a frozen process tree."""

    criu: Criu
    standing: Surroundings
    images: str
    place: str  # the cgroup that freezes it
    probes: str = ""  # the directory for CRIU's cache of kernel features; "" for root's
    waits: interrupted_calls.Seen = ()
    history: str = ""  # of its processors


def stand(question: Look) -> Inspection:
    """Inspect a process that is to be adopted or to leave its job as a part; takes a few milliseconds."""
    surroundings = look_at(question.pid, question.spaces, question.part)
    if question.pid == 1 or surroundings.kernel or not surroundings.alive:
        return Inspection(surroundings)
    if not question.part:
        idle_files.set_aside(surroundings)
    if question.from_outside:
        return _from_outside(surroundings, question)
    if question.workers and surroundings.sockets:
        surroundings.relayed = relayed_sockets.find(surroundings.pids, neighbours(question.pid, True))
    if question.workers:
        paged_memory.note(surroundings)
    surroundings.semaphores = question.workers and workers.shares_semaphores(surroundings.pids)
    surroundings.worker = question.workers and needs_forwarding(surroundings, surroundings.semaphores)
    if not question.part:
        return _inspection(surroundings, question)
    return _with(_with_live_tmp_or_copy(surroundings, question), *own_positions.checks(surroundings))


def _from_outside(surroundings: Surroundings, question: Look) -> Inspection:
    nothing = Findings(question.pid, name=surroundings.name, arch=os.uname().machine)
    seen = Seen(Movable.YES, (), needs_of(nothing, question.criu, question.machine), 0, len(surroundings.pids))
    return Inspection(surroundings, tuple(replaceable(surroundings, nothing)), seen)


def _with_live_tmp_or_copy(surroundings: Surroundings, question: Look) -> Inspection:
    if surroundings.worker or live_tmp.is_turned_off(surroundings):
        return _inspection(surroundings, question)
    why = live_tmp.reason(surroundings)
    obstacle = question.no_live_tmp or ("" if why else live_tmp.why_not_by_default(surroundings, question.live_tmp))
    if not obstacle:
        live = _inspection(
            replace(surroundings, worker=True, for_files=True, outside=dict(surroundings.outside)), question
        )
        assert live.seen is not None
        bars = workers.OBSTACLES if why else (*workers.OBSTACLES, *workers.LOSSES)
        if not (obstacle := next((one.text for one in (*live.checks, *live.seen.checks) if one.code in bars), "")):
            return live
    return _with(_inspection(surroundings, question), live_tmp.copied(surroundings, why, obstacle))


def _with(inspection: Inspection, *checks: Check) -> Inspection:
    assert inspection.seen is not None
    return replace(inspection, seen=replace(inspection.seen, checks=(*inspection.seen.checks, *checks)))


def _inspection(surroundings: Surroundings, question: Look) -> Inspection:
    findings = examine(
        question.pid,
        worker=surroundings.worker,
        relayed=surroundings.relayed,
        regions=surroundings.regions,
        rootless=question.rootless,
    )
    of_trapping = trapping.prepare(surroundings, findings) if surroundings.worker else []
    forwards_streams = surroundings.worker and not surroundings.for_files
    if forwards_streams:
        links = {f"socket:[{inode}]" for inode in surroundings.relayed}
        first, second, third = (
            End("null") if end.kind == "pipe" or end.path in links else end for end in surroundings.ends
        )
        surroundings.ends = first, second, third
        surroundings.unrest = workers.unrest(question.pid) if question.samples else 0.0
    findings.files = [file for file in findings.files if file.path not in surroundings.outputs]
    if question.part and not forwards_streams and stdin_at_eof(question.pid):  # its copy's input is at EOF too
        surroundings.outside.pop(surroundings.ends[0].inode, None)
        surroundings.ends = (End("null"), *surroundings.ends[1:])
    if findings.sockets or findings.holds.keys() & {f"fd {kind}" for kind in WITH_STATE}:
        add_shared_objects(findings, surroundings.pids, neighbours(question.pid, question.part))
    if findings.alive and not question.part:
        _add_what_adoption_loses(findings, surroundings, question.rootless)
    if 0 not in surroundings.tty_fds:
        for held in findings.holds.get("fd tty", ()):
            if held.thing == READS_KEYS:
                findings.hold("tty_keys", held.owner)
    rules = (
        may_leave(surroundings, findings, os.uname().machine) if question.part else replaceable(surroundings, findings)
    )
    checks = tuple(rules) if findings.alive else ()
    if surroundings.worker and findings.alive:
        checks += (
            *workers.obstacles(findings, away=False),
            *workers.in_its_job(findings, surroundings),
            *paged_memory.obstacles(surroundings),
            *of_trapping,
        )
    if question.part and findings.alive and not any(check.code == "job_listens" for check in checks):
        checks += tuple(workers.listening_job(question.pid))
    waits = () if question.part else interrupted_calls.before_freeze(surroundings.pids)
    return Inspection(surroundings, checks, judged(findings, question), waits)


def _add_what_adoption_loses(findings: Findings, surroundings: Surroundings, rootless: bool) -> None:
    who, pids = f"{surroundings.name} {surroundings.pid}", list(surroundings.pids)
    system_v.add_objects(findings, pids, surroundings.uids[0], surroundings.start)
    for port in datagrams.waiting_ports(pids) if findings.sockets else ():
        findings.hold("datagram_waits", who, f"port {port}")
    if not rootless and nameless.any_linked_in(pids):  # CRIU removes its link to the file when it leaves a tree frozen
        findings.hold("other_name", who)


class Saved(msgspec.Struct, frozen=True):
    """The result of saving a process."""

    image_bytes: int
    shared: shared_ports.Shared  # whose addresses the restored program may bind as well


def save(question: Save) -> Saved:
    """Have CRIU write the image of a frozen tree, which stays frozen; raises CheckpointFailed or Refused."""
    images, place, rootless = Path(question.images), Path(question.place), bool(question.probes)
    argv = image.dump_argv(question.criu, question.standing, images, place)
    if rootless:
        argv.append("--unprivileged")
        os.makedirs(question.probes, exist_ok=True)
        os.chmod(question.probes, 0o770)  # so that the engine can remove it through its group
    environment = {**CRIU_ENVIRONMENT, "XDG_RUNTIME_DIR": question.probes} if rootless else None
    try:
        status = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=environment,
            timeout=DUMP_S,
            check=False,
        ).returncode
    except subprocess.TimeoutExpired:
        raise CheckpointFailed(f"CRIU took longer than {DUMP_S:g} s.") from None
    if status:
        raise _why_not_saved(images)
    freezer.hold(place)
    try:
        size = image.finish(images, question.standing, rootless, question.waits, question.history)
        return Saved(size, shared_ports.share(question.standing.pids))
    except alarms.JustRanOut as error:
        raise Refused(f"{question.standing.name} cannot be adopted now: {error}.", "Try again.") from error
    except (OSError, ValueError) as error:
        raise CheckpointFailed(f"Its image cannot be finished: {error}.") from error
    except Exception as error:
        reply = failures.reply_to(error)
        code = BUG if reply.get("bug") else ""
        raise CheckpointFailed(
            f"Its image cannot be finished: {reply['text']}.", str(reply["hint"]), code=code
        ) from error


def _why_not_saved(images: Path) -> CheckpointFailed:
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        told = log_of(directory, "dump.log")
    finally:
        os.close(directory)
    sentence, hint = explain(told)
    return CheckpointFailed(f"It cannot be saved: {sentence}.", hint, "\n".join(last_errors(told)[-8:]))
