"""The parameters for saving or suspending a job."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from omcore.jobs.home.home_job import HomeJob
from omcore.protocol.requests import Save
from omcore.types.losses import ANY_LOSS, Accepted


class Order(NamedTuple):
    """A request to save or suspend one job."""

    home: HomeJob
    wish: Save
    suspension: str = ""  # a `SuspendReason`, if the job is to be suspended
    unasked: bool = False

    @property
    def path(self) -> Path:
        return Path(self.wish.path)

    @property
    def tcp(self) -> str:
        """The dump's TCP policy.  A job that keeps running stays connected; only a resumed copy is disconnected."""
        return "close" if self.wish.keep_running else self.wish.tcp or self.home.meta.ties.tcp

    @property
    def accept(self) -> Accepted:
        """The losses that allow the dump.  Only a move loses a port, and a job that keeps running loses nothing."""
        return ANY_LOSS if self.wish.keep_running else (*self.wish.accept, "tcp_listen")

    @property
    def failure(self) -> str:
        return f"{self.home.meta.name} was not {'suspended' if self.suspension else 'saved'}"
