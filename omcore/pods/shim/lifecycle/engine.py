"""Answers the calls of whichever engine is connected to the pod."""

from __future__ import annotations

from omcore.pods.shim.engine_link import EngineConnection

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


class Refused(Exception):
    """A call that cannot be done; the text goes to the engine."""

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint


class Engine:
    """The current connection to an engine, if any.  `state` returns the pod's state, which every answer includes."""

    def __init__(self, state: Callable[[], dict[str, Any]]) -> None:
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

    def succeed(self, call: dict[str, Any], **more: Any) -> None:
        """Answer that a call has succeeded."""
        self._answer(call, ok=True, **more)

    def fail(self, call: dict[str, Any], text: str, hint: str = "", log: str = "", **more: Any) -> None:
        """Answer that a call has failed; `log` is the end of CRIU's log."""
        self._answer(call, ok=False, text=text, hint=hint, log=log, **more)

    def _answer(self, call: dict[str, Any], ok: bool, **more: Any) -> None:
        if self.link:
            if not self.link.ready:
                self.link.greet(self._state())  # it came while criu ran, and knows nothing of this call
            else:
                self.link.reply({"id": call["id"], "ok": ok, "state": self._state(), **more})


def micro(seconds: float) -> int:
    """Convert seconds to whole microseconds, the unit of answers to the engine."""
    return int(seconds * 1e6)
