"""A job whose processes have ended on this node, while its files in /tmp are not yet home."""

from __future__ import annotations

import asyncio
import signal


class Ending:
    """What its runner knows of that wait.  `migration/scratch_home.py` sends the files."""

    def __init__(self) -> None:
        self.waits = False  # the files exist only in this node's memory
        self.note = ""  # shown beside the job
        self.notice = ""  # shown on its terminal
        self.killed = False  # the user has sent SIGKILL, so no failed attempt is repeated
        self.hurry = asyncio.Event()  # the wait itself is to end
        self.signals = 0  # the number of the last signal that came when no process was left to take it

    def signalled(self, number: int, signum: int, taken: int) -> bool:
        """Note a signal for the job, of which the pod has `taken` so many.  True: it is taken here, not by the pod."""
        self.killed |= signum == signal.SIGKILL
        if not self.waits or number <= taken:
            return False
        self.signals = max(self.signals, number)
        if signum == signal.SIGKILL:
            self.hurry.set()
        return True
