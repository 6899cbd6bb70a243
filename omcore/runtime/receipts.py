"""Carries out another node's order once, even if this engine restarts before the answer has arrived there.

`rpc.py` recognises a repeated call only in memory.  An order that must not be repeated has a random `receipt`, and its
answer is also kept in the runtime directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from hashlib import blake2b
from pathlib import Path

from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.errors import PeerUnreachable
from omcore.protocol import messages, requests
from omcore.protocol.messages import PEER
from omcore.runtime.rpc import Answerer
from omcore.types import NodeId

MOST_KEPT = 256
_BEGUN = b""


def new_receipt() -> bytes:
    """Return a value for an order's `receipt`."""
    return secrets.token_bytes(16)


class Receipts:
    """The answers to the latest orders that had a receipt."""

    def __init__(self, directory: Path, carry_out: Answerer) -> None:
        """Load the answers that the previous engine left in `directory`.  Blocks."""
        self._directory, self._carry_out = directory, carry_out
        self._running: dict[str, asyncio.Task[object]] = {}
        self._kept: dict[str, bytes] = {}  # by file name, the oldest first
        with contextlib.suppress(OSError):
            for path in sorted(directory.iterdir(), key=lambda path: path.stat().st_mtime_ns):
                self._kept[path.name] = path.read_bytes()

    async def answer(self, sender: NodeId, order: object) -> object:
        """Carry out any request, or repeat the answer that it got before.  Raises `OmError`."""
        if not getattr(order, "receipt", b""):
            return await self._carry_out(sender, order)
        name = blake2b(sender.encode() + PEER.encode(order), digest_size=16).hexdigest()
        if name not in self._running:
            if kept := self._kept.get(name):
                return PEER.decode(kept)
            if kept == _BEGUN:
                text = "The answer was lost, and the request may have been carried out."
                raise PeerUnreachable(text, "Check that before you repeat it.")
            self._running[name] = asyncio.create_task(self._record(name, sender, order))
        return await self._running[name]

    async def _record(self, name: str, sender: NodeId, order: object) -> object:
        try:
            if not _may_begin_again(order):
                self._keep(name, _BEGUN)
            answer = await self._carry_out(sender, order)
            if not isinstance(answer, messages.ParkDoor) or answer.done:
                self._keep(name, PEER.encode(answer))
            return answer
        finally:
            del self._running[name]

    def _keep(self, name: str, answer: bytes) -> None:
        self._kept.pop(name, None)
        self._kept[name] = answer
        expired = list(self._kept)[:-MOST_KEPT]
        for old in expired:
            del self._kept[old]
        with contextlib.suppress(OSError):  # a full disk must not keep anybody from killing a job
            self._write(name, answer, expired)

    @deferred
    def _write(self, name: str, answer: bytes, expired: list[str]) -> None:
        for old in expired:
            (self._directory / old).unlink(missing_ok=True)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        replace_file(self._directory / name, answer, sync=False)


def _may_begin_again(order: object) -> bool:
    """Return whether an order that was interrupted at an unknown point can safely be carried out from its start."""
    if isinstance(order, messages.Forward | messages.CheckpointOrder):
        # With `Resolve` and `Restore` a user vouches for one situation, which the first attempt may have changed.
        once = requests.Signal, requests.Retry, requests.Resolve, requests.Restore
        return not isinstance(requests.CONTROL.decode(order.request), (*once, requests.RetryTask, requests.CancelTask))
    return isinstance(order, messages.BringFiles | messages.AskMove | messages.MakeWay)
