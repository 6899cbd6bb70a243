"""Inspects a process that is to be adopted or to leave its job, with the rights of its owner.

A system engine does that in a child of its helper, so the kernel decides what may be read.  Blocking.
"""

from __future__ import annotations

import os

import msgspec

from omcore.adoption import idle_files, own_locks, own_positions, paged_memory, system_v, terminals, trapping
from omcore.adoption.adoption_rules import replaceable
from omcore.adoption.part_rules import may_leave, needs_forwarding
from omcore.capture.kinds.descriptors import datagrams
from omcore.capture.kinds.descriptors.fish_notifier import is_notifier
from omcore.preflight import live_tmp, relayed_sockets, workers
from omcore.preflight.connections import neighbours, stdin_at_eof
from omcore.preflight.descriptors import READS_KEYS
from omcore.preflight.findings import examine
from omcore.preflight.job_facts import Findings
from omcore.preflight.needs import needs_of
from omcore.preflight.shared_objects import WITH_STATE, add_shared_objects
from omcore.preflight.steps import Look, Seen, judged
from omcore.preflight.surroundings import StreamTarget, Surroundings
from omcore.preflight.survey import look_at
from omcore.types import Check, Movable, replace


class Inspection(msgspec.Struct, frozen=True):
    """What a process shares with others, and the obstacles to its adoption.  `seen` is None unless it is alive."""

    standing: Surroundings
    checks: tuple[Check, ...] = ()
    seen: Seen | None = None


def stand(question: Look) -> Inspection:
    """Inspect a process that is to be adopted or to leave its job as a part; takes a few milliseconds."""
    surroundings = look_at(question.pid, question.spaces, question.part)
    if question.pid == 1 or surroundings.kernel or not surroundings.alive:
        return Inspection(surroundings)
    if not question.part:
        idle_files.set_aside(surroundings)
        terminals.sort_out(surroundings)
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
    return _with(_with_or_without_live_tmp(surroundings, question), *own_positions.checks(surroundings))


def _from_outside(surroundings: Surroundings, question: Look) -> Inspection:
    nothing = Findings(question.pid, name=surroundings.name, arch=os.uname().machine)
    seen = Seen(Movable.YES, (), needs_of(nothing, question.criu, question.machine), 0, len(surroundings.pids))
    return Inspection(surroundings, tuple(replaceable(surroundings, nothing)), seen)


def _with_or_without_live_tmp(surroundings: Surroundings, question: Look) -> Inspection:
    if surroundings.worker:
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
    return _with(_inspection(surroundings, question), live_tmp.without(surroundings, why, obstacle))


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
    if surroundings.forwards_streams:
        links = {f"socket:[{inode}]" for inode in surroundings.relayed}
        first, second, third = (
            StreamTarget("null") if end.kind == "pipe" or end.path in links else end for end in surroundings.ends
        )
        surroundings.ends = first, second, third
        surroundings.unrest = workers.unrest(question.pid) if question.samples else 0.0
    unseen = () if question.part else [file for file in findings.files if file.foreign_mount]  # CRIU looks those up
    findings.files = [file for file in findings.files if file.path not in surroundings.outputs or file in unseen]
    if not question.part:
        findings.files = [file for file in findings.files if not is_notifier(file.path)]
    if (
        question.part and not surroundings.forwards_streams and stdin_at_eof(question.pid)
    ):  # its copy's input is at EOF too
        surroundings.outside.pop(surroundings.ends[0].inode, None)
        surroundings.ends = (StreamTarget("null"), *surroundings.ends[1:])
    if findings.sockets or findings.holds.keys() & {f"fd {kind}" for kind in WITH_STATE}:
        add_shared_objects(findings, surroundings.pids, neighbours(question.pid, question.part))
    if findings.alive and not question.part:
        _add_what_adoption_loses(findings, surroundings)
    if question.part and 0 not in surroundings.tty_fds:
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
    return Inspection(surroundings, checks, judged(findings, question))


def _add_what_adoption_loses(findings: Findings, surroundings: Surroundings) -> None:
    who, pids = f"{surroundings.name} {surroundings.pid}", list(surroundings.pids)
    system_v.add_objects(findings, pids, surroundings.uids[0], surroundings.start)
    own_locks.add_obstacles(findings, pids)
    for port in datagrams.waiting_ports(pids) if findings.sockets else ():
        findings.hold("datagram_waits", who, f"port {port}")
