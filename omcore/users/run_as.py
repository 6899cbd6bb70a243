"""Runs all steps that work on a user's programs and files, with that user's rights.

An engine of one user does a step itself.  An engine for all users has a child of its helper become the user first, so
the kernel decides what is allowed.  A step is a function that takes one request, and then descriptors.
"""

from __future__ import annotations

import asyncio
import os
import pkgutil
import signal
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any, get_type_hints

import msgspec

from omcore import errors
from omcore.common.credentials import become
from omcore.common.libc import libc
from omcore.errors import OmError, Refused
from omcore.host.linux import syscalls
from omcore.protocol.codec import pack, unpack
from omcore.types import Account
from omcore.users import cgroups
from omcore.users.helper import ACTION_S, Helper

DUMP_S = 120.0
_HOUR_S = 3600.0
_PDEATHSIG = 1


class Terms(msgspec.Struct, frozen=True):
    """The timeout, accounting and privileges of a step that runs as a user."""

    within_s: float = ACTION_S
    charged: bool = True  # to the control groups of the job's caller
    capable: bool = False  # it keeps the capabilities that an adoption may need
    recovery: bool = False  # it cannot be cancelled, and dies with its engine: the next may put the same files back
    prepare: str = ""  # a function that is called first, as root


# Joining a group takes milliseconds and its limits may end the step.  So nothing is charged that only looks at a frozen
# program, that undoes something, or that rescues files.
_FREE = Terms(charged=False)
_RECOVERY = Terms(_HOUR_S, recovery=True)
_FREE_RECOVERY = Terms(_HOUR_S, charged=False, recovery=True)
STEPS = {
    "preflight.steps:look": _FREE,
    "preflight.steps:compare": Terms(),
    "preflight.file_numbers.changed_numbers:check": _FREE,
    "adoption.inspection:stand": _FREE,
    "adoption.holder:as_owner": Terms(_HOUR_S, charged=False, capable=True),
    "files.missing:has_all": Terms(),
    "monitor.end_command:run": Terms(within_s=60.0, charged=False),
    "jobs.home.output_files:read": _FREE,
    "jobs.runner.lock_gap:check_databases": _FREE,
    "jobs.runner.lock_gap:check_transactions": _FREE,
    "jobs.runner.lock_gap:has_served_file": _FREE,
    "jobs.runner.lock_gap:deposit": _FREE,
    "files.places.passages:find": _FREE,
    "files.places.survey:marks": _FREE,
    "files.places.survey:work_of": _FREE,
    "files.places.witnesses:keep": Terms(within_s=60.0, charged=False),
    "files.places.pipes:new_pipes": Terms(),
    "files.service.server.kept_tmp:too_large": Terms(),
    "files.scratch:measure": Terms(),
    "files.scratch:settle": Terms(_HOUR_S),
    "files.scratch:keep": Terms(_HOUR_S, charged=False),
    "files.scratch:sweep": Terms(_HOUR_S, charged=False),
    "files.scratch:spool": _FREE,
    "files.scratch:unspool": _FREE,
    "jobs.runner.oom_scores:adjust": _FREE,
    "checkpoints.recovery.files.open_files:connections": _FREE_RECOVERY,
    "checkpoints.recovery.files.inodes:bytes_below": _FREE_RECOVERY,
    "checkpoints.recovery.files.open_files:save": _RECOVERY,
    "checkpoints.recovery.files.open_files:finish": _RECOVERY,
    "checkpoints.recovery.files.open_files:elsewhere": _RECOVERY,
    "checkpoints.recovery.archive:write": Terms(
        _HOUR_S, recovery=True, prepare="checkpoints.recovery.archive:prepare_to_write"
    ),
    # Its images would count beside the restored job, which then might not fit its limit.
    "checkpoints.recovery.archive:read": Terms(
        _HOUR_S, charged=False, recovery=True, prepare="checkpoints.recovery.archive:load_libraries"
    ),
    "checkpoints.recovery.files.rollback:foresee": _RECOVERY,
    "checkpoints.recovery.files.rollback:check": _RECOVERY,
    "checkpoints.recovery.files.rollback:carry_out": _RECOVERY,
    "checkpoints.recovery.files.rollback:take_back": _FREE_RECOVERY,
    "checkpoints.recovery.files.undo.log:prune": _FREE_RECOVERY,
}


class UserRunner:
    """Calls the functions listed in `STEPS` with the rights of `account`, or with the engine's if that is None."""

    def __init__(self, helper: Helper | None, account: Account | None) -> None:
        self._helper = helper
        self.account = account

    async def do[A](self, step: Callable[..., A], question: object, *descriptors: int) -> A:
        """Call a function of `STEPS` as the user without blocking the event loop, then close the descriptors."""
        work = asyncio.to_thread(self.call, step, question, *descriptors)
        return await (asyncio.shield(work) if STEPS[_name(step)].recovery else work)

    def call[A](self, step: Callable[..., A], question: object, *descriptors: int) -> A:
        """Call a function of `STEPS` as the user, then close the descriptors.  Blocks, and raises its errors."""
        try:
            terms = STEPS[_name(step)]
            if self._helper is None or self.account is None:
                return step(question, *descriptors)
            said = self._helper.ask(self.account, _name(step), descriptors, terms.within_s, question=pack(question))
        finally:
            for fd in descriptors:
                os.close(fd)
        if "errno" in said:
            raise OSError(*unpack(said["errno"], tuple[int, str, str]))
        if "error" in said:
            kind = getattr(errors, said["error"], OmError)
            known = isinstance(kind, type) and issubclass(kind, OmError)
            raise (kind if known else OmError)(*said["text"], code=said["code"])
        answer: A = unpack(said["answer"], _types(step)[1])
        return answer


def handlers() -> dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]]:
    """Import the functions of `STEPS`; return for each a handler that switches to the user and calls it."""

    def handle(step: Callable[..., object], kind: Any, task: dict[str, Any], descriptors: list[int]) -> dict[str, Any]:
        try:
            _enter(STEPS[_name(step)], task)
            return {"answer": pack(step(unpack(task["question"], kind), *descriptors))}
        except OmError as error:
            return {"error": type(error).__name__, "text": [error.text, error.hint], "code": error.code}
        except OSError as error:
            return {"errno": pack((error.errno or 0, error.strerror or "", str(error.filename or "")))}

    return {_name(step): partial(handle, step, _types(step)[0]) for step in map(_load, STEPS)}


def _enter(terms: Terms, task: dict[str, Any]) -> None:
    """Turn this child of the helper into the user."""
    if terms.prepare:
        _load(terms.prepare)()
    if terms.charged and task["cgroups"]:
        Path("/proc/self/oom_score_adj").write_text("1000")  # at the limit the step must die, not the user's program
        try:
            cgroups.enter(task["cgroups"], task["as"][0])
        except OSError as error:
            raise Refused(f"The job's control group cannot be joined: {error.strerror}.", "Try again.") from error
    if terms.capable:
        syscalls.keep_capabilities()
    become(*task["as"])
    if terms.capable:
        syscalls.pass_on(syscalls.CAP_CHECKPOINT_RESTORE, syscalls.CAP_SYS_PTRACE)
    if terms.recovery:
        libc.prctl(_PDEATHSIG, signal.SIGKILL)


def _name(step: Callable[..., object]) -> str:
    return f"{step.__module__.removeprefix('omcore.')}:{step.__name__}"


def _load(name: str) -> Any:
    return pkgutil.resolve_name(f"omcore.{name}")


@cache
def _types(step: Callable[..., object]) -> tuple[Any, Any]:
    """Return the types of a step's request and result."""
    hints = get_type_hints(step)
    return next(iter(hints.values())), hints["return"]
