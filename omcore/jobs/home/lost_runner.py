"""Watches from a job's home whether its runner responds, and tells the user when it does not."""

from __future__ import annotations

from omcore.jobs.home.doubts import unheard_view
from omcore.jobs.home.interfaces import JobAtHome
from omcore.jobs.home.streams import HomeStreams
from omcore.jobs.waiting import until
from omcore.protocol import requests
from omcore.types import DoubtView, NodeState, replace

TAKES_S = 2.0
"""A node that has not acknowledged a signal in this time may be down, even if it is not yet marked lost."""


class RunnerWatch:
    """Watches one job's runner.  It decides nothing, because silence proves nothing."""

    def __init__(self, home: JobAtHome, streams: HomeStreams) -> None:
        self._home = home
        self._streams = streams
        self._context = home.context
        self._since = home.context.now()
        self._missed: tuple[float, float] | None = None  # time of the last contact, and of the warning to the user
        self._up = True

    def _state(self) -> NodeState:
        """Return the state of the job's runner; one that was removed from the cluster counts as lost."""
        runner = self._home.runner
        if runner == self._context.me:
            return NodeState.UP
        number = self._context.cluster.number(runner)
        return self._context.gossip.state(number, self._context.now()) if number else NodeState.LOST

    @property
    def silent_s(self) -> float | None:
        """How long the job's runner has been silent; None if it responds or a move is open.

        After a warning, the runner counts as silent until it reports on the job, since it may return without it.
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
        age = board.age(self._context.cluster.number(home.runner), now)
        silent_s = now - max(self._since, self._streams.heard, now - age if age is not None else 0.0)
        return silent_s if silent_s > board.stale_after_s else None  # else it is back, and gossip lags behind

    def view(self) -> DoubtView | None:
        """Return the user's choices for a job whose runner is not responding."""
        silent_s, cluster = self.silent_s, self._context.cluster
        if silent_s is None:
            return None
        view = unheard_view(cluster.name(self._home.runner), cluster.number(self._home.runner), silent_s)
        return replace(view, text="; ".join(filter(None, (view.text, self._home.restart_note))))

    @property
    def notice(self) -> str:
        """The line for the job's terminal while its runner is not responding; otherwise ""."""
        view = self.view()
        if view is None:
            return ""
        word = f"omview resolve {self._home.meta.name} {view.choices[0].word}"
        if self._home.checkpoints and self._home.checkpoints.view().age_s is not None:
            word = f"omview restore {self._home.meta.name}"
        return f"{self._home.meta.name} may be lost: {view.text}. If that node stays off: {word}"

    def tick(self) -> None:
        """Once a second, report changes, and ask a runner that has returned whether it still has the job."""
        if self._up and self._missed is None and self._home.runner == self._context.me:
            return
        home, up, silent_s = self._home, self._state() is NodeState.UP, self.silent_s
        if up and not self._up and home.end is None:
            self._streams.ask_soon()
        self._up = up
        if (silent_s is None) == (self._missed is None):
            return
        name = self._context.cluster.name(home.runner)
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
        """Return why the signal named `said` is pending; "" if it was delivered or only waits for a move."""
        home = self._home
        name, where = home.meta.name, self._context.cluster.name(home.runner)
        if self.silent_s is None:
            takes_s = TAKES_S * self._context.patience(home.runner)
            if await until(
                self._context, lambda: not home.terminal.signalled or home.end is not None or home.moving, takes_s
            ):
                return ""
            return f"{said} waits for {name}: {where} has not received it. It arrives as soon as {where} answers."
        view = self.view()
        since = f": {view.text}" if view is not None else ""
        return f"{said} waits for {name}{since}. It arrives if {where} comes back with the job."
