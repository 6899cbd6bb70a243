"""Remote calls between nodes: resent until answered, and executed once however often they arrive.

Answers are remembered only in memory.  After a restart of the answering engine a repeat is executed again, so an error
does not prove that nothing was done.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any

from omcore import errors
from omcore.errors import OmError, PeerUnreachable, RemoteProtocolError
from omcore.protocol.messages import PEER, Answer, Call
from omcore.runtime.peer_text import said_by
from omcore.runtime.tasks import origin
from omcore.types import NodeId

log = logging.getLogger(__name__)

AGAIN_S = 0.5
"""First pause before a question is repeated; doubles up to eight times this."""
REMEMBERED = 256
"""Answers kept for repeats, per node."""

Answerer = Callable[[NodeId, Any], Coroutine[Any, Any, object]]


class Calls:
    """Makes and answers remote calls.  `send(node, message)` may lose messages."""

    def __init__(
        self,
        send: Callable[[NodeId, object], None],
        answer: Answerer,
        first: int,
        patience: Callable[[NodeId], float] = lambda node: 1.0,
    ) -> None:
        self._send = send
        self._patience = patience  # returns the timeout factor for a node
        self._answer = answer
        self._next = first  # random start: a restarted engine must not meet its old numbers
        self._waiting: dict[tuple[NodeId, int], asyncio.Future[Answer]] = {}
        self._seen: dict[NodeId, OrderedDict[int, Answer | None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask[T](
        self, node: NodeId, question: object, kind: type[T], timeout: float, name: str = "", foreign: bool = False
    ) -> T:
        """Return a node's answer; raises its error, or `PeerUnreachable` after `timeout` seconds.

        Slow nodes get more time.  With `foreign`, the hint in an error is prefixed with the node that gave it.
        An error's `repeated` says whether the question was sent more than once.
        """
        number, self._next = self._next, (self._next + 1) & 0x7FFFFFFF
        future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting[node, number] = future
        message = Call(number, PEER.encode(question))
        timeout *= self._patience(node)
        deadline = asyncio.get_running_loop().time() + timeout
        pause, repeated = AGAIN_S, False
        try:
            while True:
                self._send(node, message)
                left = deadline - asyncio.get_running_loop().time()
                done, _ = await asyncio.wait({future}, timeout=max(0.0, min(pause, left)))
                if done:
                    return _open(future.result(), kind, name if foreign else "")
                if left <= pause:
                    raise PeerUnreachable(
                        f"{name or node[:8]} did not answer within {timeout:.0f} s.", "Is it up? See: omview nodes"
                    )
                pause, repeated = min(pause * 2, AGAIN_S * 8), True
        except OmError as error:
            error.repeated = repeated
            raise
        finally:
            self._waiting.pop((node, number), None)

    def awaits(self, sender: NodeId, answer: Answer) -> bool:
        """Return whether this is the first answer to a question of ours."""
        future = self._waiting.get((sender, answer.number))
        return future is not None and not future.done()

    def received(self, sender: NodeId, message: Call | Answer) -> None:
        """Handle a question or an answer from the network."""
        if isinstance(message, Answer):
            future = self._waiting.get((sender, message.number))
            if future is not None and not future.done():
                future.set_result(message)
            return
        seen = self._seen.setdefault(sender, OrderedDict())
        if message.number in seen:
            answer = seen[message.number]
            if answer is not None:
                self._send(sender, answer)
            return
        seen[message.number] = None
        while len(seen) > REMEMBERED:
            seen.popitem(last=False)
        task = asyncio.create_task(self._work(sender, message, seen))
        self._tasks.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("a question was not answered", exc_info=error)

    async def _work(self, sender: NodeId, call: Call, seen: OrderedDict[int, Answer | None]) -> None:
        try:
            body = await self._answer(sender, PEER.decode(call.body))
            answer = Answer(call.number, PEER.encode(body))
            PEER.encode(answer)  # both must fit
        except OmError as error:
            answer = Answer(
                number=call.number,
                body=b"",
                error=type(error).__name__,
                text=error.text[:400],
                hint=error.hint[:1000],
                code=error.code,
                missing=error.missing,
            )
        except Exception as error:
            log.exception("a question failed")
            # Callers take any other error to mean that nothing was done.  The error's own text may be private.
            text = f"The node that was asked had an internal error ({origin(error)})."
            hint = "The request may have been carried out. Report this with the output of `omview doctor` there."
            answer = Answer(call.number, b"", PeerUnreachable.__name__, text, hint, errors.BUG)
        if call.number in seen:
            seen[call.number] = answer
        self._send(sender, answer)

    def close(self) -> None:
        """Cancel the handlers of all calls in progress."""
        for task in self._tasks:
            task.cancel()


def _open[T](answer: Answer, kind: type[T], speaker: str = "") -> T:
    if answer.error:
        error = getattr(errors, answer.error, OmError)
        known = isinstance(error, type) and issubclass(error, OmError)
        code = (answer.code or "")[:32]
        raise (error if known else OmError)(
            answer.text[:400], said_by(speaker, answer.hint[:1000]), code=code, missing=answer.missing[:300]
        )
    body = PEER.decode(answer.body)
    if not isinstance(body, kind):
        raise RemoteProtocolError(f"an answer of kind {type(body).__name__}")
    return body
