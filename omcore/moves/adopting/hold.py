"""What an adoption needs of the way in which its program is held: by a cgroup for root, by ptrace for others."""

from __future__ import annotations

import asyncio
from typing import Protocol

import msgspec

from omcore.adoption.deputy_registry import Adopted
from omcore.capture.tracing import interrupted_calls
from omcore.moves.driver.preflight import PreflightResult
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.surroundings import Surroundings
from omcore.shim.protocol import DeputyProgram
from omcore.types import Account, Check

REPLACE_S = 60.0


class Look(msgspec.Struct, frozen=True):
    """The result of inspecting a process before its adoption."""

    account: Account | None  # its owner, unless that is the engine's own user
    standing: Surroundings
    looked: PreflightResult
    checks: tuple[Check, ...]
    waits: interrupted_calls.Seen = ()

    @property
    def fatal(self) -> Check | None:
        """The first check that forbids the adoption, if any."""
        return first_obstacle(self.checks)


class Hold(Protocol):
    """Holds one program.  The methods raise OmError or OSError."""

    tracer: asyncio.subprocess.Process  # replaces the program
    frozen_at: float
    is_cheap: bool  # so it may be taken just to see whether the program has a lock

    async def recorded(self, adopted: Adopted) -> Adopted:
        """Add to the record of the adoption what the next engine needs for a rollback."""

    async def start(self) -> None:
        """Start `tracer`, early enough to keep that out of the freeze."""

    async def freeze(self) -> None:
        """Freeze the program with all its processes."""

    async def thaw(self) -> None:
        """Let it run until the next `freeze`."""

    async def save(self, now: Surroundings) -> int:
        """Complete the image of the frozen program, and return its size."""

    async def replace(self, now: Surroundings, deputy: DeputyProgram) -> str:
        """Try to make it execute its deputy; return the reason for a failure, if one is known."""

    async def end(self, replaced: bool) -> None:
        """Clean up.  A program that was not replaced resumes."""
