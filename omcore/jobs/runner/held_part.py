"""The original of a part whose memory is streamed.  It stays whole and frozen in its job until its move is decided."""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import stat
from pathlib import Path

from omcore.host.linux.polling import events
from omcore.protocol.frames import VERDICT_PIPE, VERDICT_REPLACE, VERDICT_RESUME

_LOOK_S = 0.01


class HeldPart:
    """The writing end of `shim/leaving/verdict.py`.  Only the first verdict counts."""

    def __init__(self, pipe: int) -> None:
        self._pipe = os.fdopen(pipe, "wb", buffering=0)

    @classmethod
    def find(cls, images: Path) -> HeldPart | None:
        """Return the part that is held for the move with these images, if there is one."""
        try:
            owner = images.stat().st_uid
            pipe = os.open(images / VERDICT_PIPE, os.O_WRONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
        except OSError:
            return None
        found = os.fstat(pipe)
        if stat.S_ISFIFO(found.st_mode) and found.st_uid == owner:  # the job's owner may put anything there
            return cls(pipe)
        os.close(pipe)
        return None

    def replace(self) -> None:
        """Have the process replaced by its deputy.  That happens even if this engine dies right afterwards."""
        with contextlib.suppress(BrokenPipeError), self._pipe:
            self._pipe.write(VERDICT_REPLACE)

    async def resume(self) -> None:
        """Have the process resumed, and wait until its holder has ended."""
        with contextlib.suppress(BrokenPipeError), self._pipe:
            self._pipe.write(VERDICT_RESUME)
            while not events(self._pipe.fileno()) & select.POLLERR:  # noqa: ASYNC110  # asyncio cannot wait for that
                await asyncio.sleep(_LOOK_S)

    def close(self) -> None:
        """Leave the verdict to another `HeldPart`."""
        self._pipe.close()
