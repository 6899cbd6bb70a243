"""Answers the calls of whichever engine is connected to the pod."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from omcore.capture import failures
from omcore.protocol import records
from omcore.shim.answers import Answer, PodState, Reply
from omcore.shim.engine_link import EngineConnection
from omcore.shim.protocol import Call


class Engine:
    """The current connection to an engine, if any.  `state` returns the pod's state, which every answer includes."""

    def __init__(self, state: Callable[[], PodState]) -> None:
        self.link: EngineConnection | None = None
        self._state = state

    def connect(self, fd: int) -> EngineConnection:
        """Replace the connection with a newly accepted one."""
        self.drop()
        self.link = EngineConnection(fd)
        return self.link

    def drop(self) -> None:
        """Close the connection, if there is one."""
        if self.link:
            self.link.close()
            self.link = None

    def tell_whole(self) -> None:
        """Report that all of the job's memory has arrived."""
        if self.link and self.link.ready:
            self.link.tell_whole()

    def tell_bugs(self) -> None:
        """Send the tracebacks that no engine has logged yet."""
        while failures.unsent and self.link and self.link.ready:
            self.link.tell_bug(failures.unsent.pop(0))

    def succeed(self, call: Call, answer: Answer | None = None, **more: object) -> None:
        """Answer that a call has succeeded."""
        self._answer(Reply(ok=True, id=call.id, confirmed=call.confirmed), records.plain(answer or Answer()) | more)

    def fail(self, call: Call, error: Exception) -> None:
        """Answer that a call has failed with this error, whether or not anybody has foreseen it."""
        self._answer(Reply(ok=False, id=call.id), failures.reply_to(error))

    def _answer(self, reply: Reply, fields: dict[str, object]) -> None:
        self.tell_bugs()
        if self.link:
            if not self.link.ready:
                self.link.greet(self._state())  # it came while criu ran, and knows nothing of this call
            else:
                self.link.reply(records.plain(replace(reply, state=self._state())) | fields)


def micro(seconds: float) -> int:
    """Convert seconds to whole microseconds, the unit of answers to the engine."""
    return int(seconds * 1e6)
