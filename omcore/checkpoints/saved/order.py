"""What is to be saved, and how."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from omcore.cluster.protocol.requests import Save
from omcore.jobs.home.home_job import HomeJob


class Order(NamedTuple):
    """One save."""

    home: HomeJob
    wish: Save
    suspension: str = ""  # the text of the job's end, if it is to be suspended
    unasked: bool = False

    @property
    def path(self) -> Path:
        return Path(self.wish.path)

    @property
    def tcp(self) -> str:
        """A job that keeps running keeps its connections; only a resumed copy finds them closed."""
        return "close" if self.wish.keep_running else self.wish.tcp or self.home.meta.ties.tcp

    @property
    def failure(self) -> str:
        return f"{self.home.meta.name} was not {'suspended' if self.suspension else 'saved'}"
