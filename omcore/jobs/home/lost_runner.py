"""Whether the node that runs a job is heard of, as the job's home sees it, and what people are told where it is not."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from omcore.cluster.protocol import requests
from omcore.engine.runtime.context import Context
from omcore.jobs.home.book import HomeBook
from omcore.jobs.home.doubts import unheard_view
from omcore.jobs.home.streams import HomeStreams
from omcore.types import DoubtView, NodeState

TAKES_S = 2.0
"""A node that has not taken a signal by then may be gone, though nobody calls it lost yet."""
LOOK_S = 0.05


class RunnerWatch:
    """Follows the node that runs one job; nothing is decided here, for silence proves nothing."""

    def __init__(self, home: HomeBook, streams: HomeStreams) -> None:
        self._home = home
        self._streams = streams
        self._context = home.context
        self._since = home.context.now()
        self._missed: tuple[float, float] | None = None  # last heard of, and when people were told that it is silent
        self._up = True

    def _state(self) -> NodeState:
        """Return the state of the job's runner; one that was removed from the cluster counts as lost."""
        owner = self._home.owner
        if owner == self._context.me:
            return NodeState.UP
        number = self._context.cluster.number(owner)
        return self._context.gossip.state(number, self._context.now()) if number else NodeState.LOST

    @property
    def silent_s(self) -> float | None:
        """For how long the node of a job that just runs there has not been heard of; None: it is, or a move is open.

        Once people were told, it is silent until it speaks of the job: it may come back without.
        """
        home, now = self._home, self._context.now()
        if home.end is not None or home.doubt is not None or home.launching or home.moving:
            return None
        if self._missed is not None:
            last, told = self._missed
            return now - last if self._streams.heard < told else None
        if self._state() is not NodeState.LOST:
            return None
        board = self._context.gossip.board
        age = board.age(self._context.cluster.number(home.owner), now)
        silent_s = now - max(self._since, self._streams.heard, now - age if age is not None else 0.0)
        return silent_s if silent_s > board.stale_after_s else None  # else it is back, and not everybody knows

    def view(self) -> DoubtView | None:
        """What a person may settle about a job whose node is not heard of."""
        silent_s, cluster = self.silent_s, self._context.cluster
        if silent_s is None:
            return None
        return unheard_view(cluster.name(self._home.owner), cluster.number(self._home.owner), silent_s)

    @property
    def notice(self) -> str:
        """One line for the job's terminal meanwhile; "": nothing to say."""
        view = self.view()
        if view is None:
            return ""
        word = f"omview resolve {self._home.meta.name} {view.choices[0].word}"
        if self._home.checkpoints and self._home.checkpoints.view().age_s is not None:
            word = f"omview restore {self._home.meta.name}"
        return f"{self._home.meta.name} may be lost: {view.text}. If that node stays off: {word}"

    def tick(self) -> None:
        """Once a second: say what has changed, and ask a node that is back whether it has the job still."""
        if self._up and self._missed is None and self._home.owner == self._context.me:
            return
        home, up, silent_s = self._home, self._state() is NodeState.UP, self.silent_s
        if up and not self._up and home.end is None:
            self._streams.ask_soon()
        self._up = up
        if (silent_s is None) == (self._missed is None):
            return
        name = self._context.cluster.name(home.owner)
        if silent_s is not None:
            now = self._context.now()
            self._missed = now - silent_s, now
            home.terminal.tell(requests.Notice(self.notice, routine=bool(home.checkpoints)))
            self._context.cluster.event("doubt", home.meta.name, f"{name} is not responding: the job there may be lost")
        else:
            self._missed = None
            if home.end is None:
                text = f"{home.meta.name} responds again: it is running on {name}"
                home.terminal.tell(requests.Notice(text, routine=bool(home.checkpoints)))
                self._context.cluster.event("back", home.meta.name, text)
        self._context.changed()

    async def undelivered(self, said: str) -> str:
        """Why the job has not got a signal (`said`: its name) yet; "": it has, or gets it when its move is over."""
        home = self._home
        name, where = home.meta.name, self._context.cluster.name(home.owner)
        if self.silent_s is None:
            takes_s = TAKES_S * self._context.patience(home.owner)
            if await until(
                self._context, lambda: not home.terminal.signalled or home.end is not None or home.moving, takes_s
            ):
                return ""
            return f"{said} waits for {name}: {where} has not taken it yet. It arrives as soon as {where} answers."
        view = self.view()
        since = f": {view.text}" if view is not None else ""
        return f"{said} waits for {name}{since}. It arrives if {where} comes back with the job."


async def until(context: Context, true: Callable[[], bool], seconds: float) -> bool:
    """Wait so long until something is true of the engine; answers whether it is."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while not true():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S):
                        await context.news.wait()
    return true()
