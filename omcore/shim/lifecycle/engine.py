"""Answers the calls of whichever engine is connected to the pod."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from omcore.capture import failures
from omcore.protocol import records
from omcore.shim.answers import Answer, PodState, Reply
from omcore.shim.engine_link import EngineConnection
from omcore.shim.protocol import Call, NextCall


class Engine:
    """The current connection to an engine, if any.  `state` returns the pod's state, which answers include."""

    def __init__(self, state: Callable[[], PodState]) -> None:
        self.link: EngineConnection | None = None
        self._state = state
        self._held: Reply | None = None  # that a further task of a series has started

    def connect(self, fd: int) -> EngineConnection:
        """Replace the connection with a newly accepted one."""
        self.drop()
        self.link = EngineConnection(fd)
        return self.link

    def drop(self) -> None:
        """Close the connection, if there is one."""
        self._held = None
        if self.link:
            self.link.close()
            self.link = None

    def tell_bugs(self) -> None:
        """Send the tracebacks that no engine has logged yet."""
        while failures.unsent and self.link and self.link.ready:
            self.link.tell_bug(failures.unsent.pop(0))

    def succeed(self, call: Call, answer: Answer | None = None) -> None:
        """Answer that a call has succeeded.  The answer to the start of a further task waits for `release`."""
        reply = Reply(ok=True, id=call.id, confirmed=call.confirmed)
        if isinstance(call, NextCall):
            self._held = replace(reply, state=self._state())
        else:
            self._answer(reply, records.plain(answer or Answer()))

    def release(self, has_exited: bool = False) -> None:
        """Send the answer that waits.  The state is costly to send, and of no use once the task `has_exited`."""
        reply, self._held = self._held, None
        if reply and self.link:
            self.link.reply(records.plain(replace(reply, state=None) if has_exited else reply))

    def fail(self, call: Call, error: Exception) -> None:
        """Answer that a call has failed with this error, whether or not anybody has foreseen it."""
        self._answer(Reply(ok=False, id=call.id), failures.reply_to(error))

    def _answer(self, reply: Reply, fields: dict[str, object]) -> None:
        self.release()
        self.tell_bugs()
        if self.link:
            if not self.link.ready:
                self.link.greet(self._state())  # it came while criu ran, and knows nothing of this call
            else:
                self.link.reply(records.plain(replace(reply, state=self._state())) | fields)


def micro(seconds: float) -> int:
    """Convert seconds to whole microseconds, the unit of answers to the engine."""
    return int(seconds * 1e6)
