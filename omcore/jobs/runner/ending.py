"""A job whose processes have ended on this node, while its files in /tmp are not yet home."""

from __future__ import annotations

import asyncio
import signal

from omcore.common.text import clean
from omcore.handoff.records import End, How
from omcore.host.linux import systemd
from omcore.pods.control.events import Ended
from omcore.protocol.frames import STREAMS
from omcore.shim.view_calls import Standing

OUT_OF_MEMORY = {
    -signal.SIGKILL: "the kernel of {} killed it for lack of memory",
    128 + signal.SIGKILL: "the kernel of {} killed one of its processes for lack of memory",  # as a shell reports it
}


def may_be_by_systemd(status: int, engine_is_signalled: bool) -> bool:
    """Return whether to ask systemd about a job's end.  It signals the jobs of a login together with their engine."""
    is_terminated = status in (-signal.SIGTERM, -signal.SIGHUP, 128 + signal.SIGTERM)
    return (engine_is_signalled or is_terminated) and systemd.BOOTED.is_dir()


class Ending:
    """The state of an ended job whose scratch files are not yet home; see `moves/driver/scratch_home.py`."""

    def __init__(self) -> None:
        self.waits = False  # the files exist only in this node's memory
        self.files_lost = False  # they are neither home nor in a place that outlives a reboot
        self.note = ""  # shown beside the job
        self.in_farewell = False  # the text of the job's end says what became of them
        self.notice = ""  # shown on its terminal
        self.killed = False  # the user has sent SIGKILL, so no failed attempt is repeated
        self.out_of_memory = ""  # one of `OUT_OF_MEMORY`, if the kernel has ended the job
        self.at_home = Standing()  # how its work on home's files has ended
        self.hurry = asyncio.Event()  # set to stop waiting
        self.signals = 0  # the number of the last signal that came when no process was left to take it

    def signalled(self, number: int, signum: int, taken: int) -> bool:
        """Record a signal for the job; return True if it is handled here, not by the pod, which has applied `taken`."""
        self.killed |= signum == signal.SIGKILL
        if not self.waits or number <= taken:
            return False
        self.signals = max(self.signals, number)
        if signum == signal.SIGKILL:
            self.hurry.set()
        return True

    def record(self, event: Ended, farewell: str, cause: str, killed: str) -> End:
        """Return the job's end for its home.  `killed` names the processes that it has left behind."""
        totals = tuple(event.totals.get(stream, 0) for stream in STREAMS)
        if self.at_home.lost and not (self.killed or farewell or cause):
            return End(How.LOST, 255, totals, self.at_home.lost, task=event.task)
        how, late_error = How.KILLED if event.status < 0 else How.EXITED, self.at_home.late_error
        failures = {"memory": self.out_of_memory, "write": late_error, "remains": event.remains}
        return End(
            how,
            event.status or int(bool(late_error or self.at_home.lost)),
            totals,
            "; ".join(filter(None, (*failures.values(), farewell))),
            task=event.task,
            cause=cause or next((name for name, text in failures.items() if text), ""),
            of_files=self.in_farewell,
            killed=clean(killed, 100),
            signum=signal.SIGTERM * (cause == "shutdown"),
        )
