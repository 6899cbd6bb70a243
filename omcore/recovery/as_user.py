"""The steps that touch a job's files and images.  An engine of all users has its helper do each as the owner."""

from __future__ import annotations

import asyncio
import ctypes
import os
import signal
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, TypeVar, get_type_hints

from omcore.checkpoint.as_user import answered, ask_as
from omcore.protocol.codec import pack, unpack
from omcore.recovery import archive, open_files, rollback
from omcore.transfer import compression
from omcore.trust import vault
from omcore.types import Account
from omcore.users.helper import Helper

A = TypeVar("A")

PATIENCE_S = 3600.0
_NICE = 10
_PDEATHSIG = 1
_STEPS: tuple[Callable[..., object], ...] = (
    open_files.connections,
    open_files.save,
    open_files.finish,
    open_files.elsewhere,
    archive.write,
    archive.read,
    rollback.foresee,
    rollback.check,
    rollback.carry_out,
    rollback.take_back,
)
"""Each takes one question, and then descriptors."""


class Owner:
    """Does these steps with the rights of `account`; None: with the engine's own."""

    def __init__(self, helper: Helper | None, account: Account | None) -> None:
        self._helper = helper
        self.account = account

    async def do(self, step: Callable[..., A], question: object, *descriptors: int) -> A:
        """Raises as the step does.  The descriptors are closed afterwards."""
        return await asyncio.shield(asyncio.to_thread(self._do, step, question, descriptors))

    def _do(self, step: Callable[..., A], question: object, descriptors: tuple[int, ...]) -> A:
        try:
            if self._helper is None or self.account is None:
                return step(question, *descriptors)
            said = ask_as(self._helper, self.account, _name(step), pack(question), PATIENCE_S, descriptors)
        finally:
            for fd in descriptors:
                os.close(fd)
        failure, packed = unpack(said, tuple[tuple[int, str, str] | None, bytes])
        if failure is not None:
            raise OSError(*failure)
        answer: A = unpack(packed, get_type_hints(step)["return"])
        return answer


def deeds(become: Callable[[Any], None]) -> dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]]:
    """What a helper can do that has these loaded."""

    def answer(step: Callable[..., object], task: dict[str, Any], descriptors: list[int]) -> dict[str, Any]:
        if step in (archive.write, archive.read):  # the user need not be able to read these libraries
            vault.unseal(vault.seal(b"", bytes(32)), bytes(32))
            if compression.known():
                import_module("zstandard")
        if step is archive.write:
            os.nice(_NICE)
        become(task["as"])
        ctypes.CDLL(None).prctl(_PDEATHSIG, signal.SIGKILL)  # the next engine may put the same files back
        return answered(task["question"], partial(_tried, step, descriptors))

    return {_name(step): partial(answer, step) for step in _STEPS}


def _name(step: Callable[..., object]) -> str:
    return f"{step.__module__}.{step.__name__}"


def _tried(step: Callable[..., object], descriptors: list[int], question: bytes) -> object:
    kind = next(iter(get_type_hints(step).values()))
    try:
        return None, pack(step(unpack(question, kind), *descriptors))
    except OSError as error:
        return (error.errno or 0, error.strerror or "", str(error.filename or "")), b""
