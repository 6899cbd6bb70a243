"""The steps of adopting that are its owner's: look how a process stands, save it, try the program of its deputy.

A system engine has them done by a child of its helper that is the owner, so that the kernel decides what may be read
and no image is made by root; what an engine adopts of its own user, it does itself.  Blocking.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from omcore.adoption import image, shared_ports
from omcore.adoption.part_rules import may_leave
from omcore.adoption.rules import replaceable
from omcore.checkpoint.as_user import Look, Seen, answered, ask_as, judged
from omcore.checkpoint.criu import Criu, explain, last_errors
from omcore.checkpoint.descriptors import READS_KEYS
from omcore.checkpoint.findings import examine
from omcore.checkpoint.shared_objects import WITH_STATE, add_shared_objects
from omcore.checkpoint.surroundings import End, Standing, has_ended, look_at, neighbours
from omcore.errors import CheckpointFailed
from omcore.linux import freezer, syscalls
from omcore.protocol.codec import pack, unpack
from omcore.shim.exec import CRIU_ENVIRONMENT
from omcore.shim.images import log_of
from omcore.types import Account, Check
from omcore.users.helper import Helper

DUMP_S = 120.0
_YAMA = Path("/proc/sys/kernel/yama/ptrace_scope")


class Stood(msgspec.Struct, frozen=True):
    """How a process stands, and what is against a deputy in its place; nobody has `seen` what is no program."""

    standing: Standing
    checks: tuple[Check, ...] = ()
    seen: Seen | None = None


class Save(msgspec.Struct, frozen=True):
    """What is to be saved, and where."""

    criu: Criu
    standing: Standing
    images: str
    place: str  # the cgroup that holds it still
    probes: str = ""  # where CRIU may keep what it finds out about this kernel; "": where root's does


def stand(question: Look) -> Stood:
    """Look at a process that may be adopted; some ms."""
    standing = look_at(question.pid, question.spaces, question.part)
    if question.pid == 1 or standing.kernel or not standing.alive:
        return Stood(standing)
    findings = examine(question.pid)
    outputs = {end.path for end in standing.ends if end.kind == "output"}  # these stay here, with the deputy
    findings.files = [file for file in findings.files if file.path not in outputs]
    if question.part and has_ended(question.pid):  # its copy has one that has ended, too
        standing.outside.pop(standing.ends[0].inode, None)
        standing.ends = (End("null"), *standing.ends[1:])
    if findings.sockets or findings.holds.keys() & {f"fd {kind}" for kind in WITH_STATE}:
        add_shared_objects(findings, standing.pids, neighbours(question.pid, question.part))
    if 0 not in standing.tty_fds:
        for held in findings.holds.get("fd tty", ()):
            if held.thing == READS_KEYS:
                findings.hold("tty_keys", held.owner)
    rules = may_leave(standing, findings, os.uname().machine) if question.part else replaceable(standing, findings)
    checks = tuple(rules) if findings.alive else ()
    return Stood(standing, checks, judged(findings, question))


class Saved(msgspec.Struct, frozen=True):
    """The result of saving a process."""

    image_bytes: int
    shared: shared_ports.Shared  # whose addresses the restored program may bind as well


def save(question: Save) -> Saved:
    """Have CRIU write the image of a frozen tree, which stays frozen; raises CheckpointFailed."""
    images, place, shut_in = Path(question.images), Path(question.place), bool(question.probes)
    argv = image.dump_argv(question.criu, question.standing, images, place)
    if shut_in:
        argv.append("--unprivileged")
        os.makedirs(question.probes, exist_ok=True)
        os.chmod(question.probes, 0o770)  # the engine takes it away, by the right of its group
    environment = {**CRIU_ENVIRONMENT, "XDG_RUNTIME_DIR": question.probes} if shut_in else None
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
        size = image.finish(images, question.standing, shut_in)
        return Saved(size, shared_ports.share(question.standing.pids))
    except (OSError, ValueError) as error:
        raise CheckpointFailed(f"Its image cannot be finished: {error}.") from error


def _why_not_saved(images: Path) -> CheckpointFailed:
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        told = log_of(directory, "dump.log")
    finally:
        os.close(directory)
    sentence, hint = explain(told)
    return CheckpointFailed(f"It cannot be saved: {sentence}.", hint, "\n".join(last_errors(told)[-8:]))


def runs(command: tuple[str, ...]) -> bool:
    """Whether a program starts here and ends well."""
    try:
        return subprocess.run(command, capture_output=True, timeout=10, cwd="/", check=False).returncode == 0
    except (OSError, subprocess.TimeoutExpired):
        return False


def stand_as(helper: Helper | None, account: Account | None, question: Look) -> Stood:
    """Call `stand` as the owner of the process."""
    if helper is None or account is None:
        return stand(question)
    return unpack(ask_as(helper, account, "stand", pack(question)), Stood)


def save_as(helper: Helper | None, account: Account | None, question: Save) -> Saved:
    """Call `save` as the owner of the process, with just what CRIU needs beyond his own rights."""
    if helper is None or account is None:
        return save(question)
    return unpack(ask_as(helper, account, "save", pack(question), DUMP_S + 20.0), Saved)


def keep_as(helper: Helper | None, account: Account | None, shared: shared_ports.Shared) -> None:
    """The program goes on: its ports are its own again."""
    if helper is None or account is None:
        shared_ports.keep(shared)
    elif shared:
        ask_as(helper, account, "keep", pack(shared))


def runs_as(helper: Helper | None, account: Account | None, command: tuple[str, ...]) -> bool:
    """Test, as this user, whether he can run the command."""
    if helper is None or account is None:
        return runs(command)
    return unpack(ask_as(helper, account, "runs", pack(command)), bool)


def deeds(become: Callable[[Any], None]) -> dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]]:
    """What a helper can do that has these steps loaded."""

    def as_owner(task: dict[str, Any], deed: Callable[[bytes], object]) -> dict[str, Any]:
        become(task["as"])
        return answered(task["question"], deed)

    def with_rights(task: dict[str, Any], deed: Callable[[bytes], object]) -> dict[str, Any]:
        syscalls.keep_capabilities()
        become(task["as"])
        syscalls.pass_on(*_criu_needs())
        return answered(task["question"], deed)

    return {
        "stand": lambda task, _: as_owner(task, lambda question: stand(unpack(question, Look))),
        "save": lambda task, _: with_rights(task, lambda question: save(unpack(question, Save))),
        "keep": lambda task, _: with_rights(
            task, lambda question: shared_ports.keep(unpack(question, shared_ports.Shared))
        ),
        "runs": lambda task, _: as_owner(task, lambda question: runs(unpack(question, tuple[str, ...]))),
    }


def _criu_needs() -> tuple[int, ...]:
    """The right to checkpoint, and where the kernel lets nobody trace what he has not started, that to trace."""
    try:
        strict = _YAMA.read_text().strip() != "0"
    except OSError:
        strict = False
    return (syscalls.CAP_CHECKPOINT_RESTORE, *((syscalls.CAP_SYS_PTRACE,) if strict else ()))
