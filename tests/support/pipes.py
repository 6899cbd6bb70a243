"""Pipes as wide as lazy moves need them, for as long as tests or chaos runs want them."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from omcore.common.paths import SHARED_MEMORY
from omcore.host.linux import freezer


@contextlib.contextmanager
def wide_pipes() -> Iterator[str]:
    """Root without CAP_SYS_RESOURCE may still widen pipes for all; the last process that wanted it sets it back.

    Gives why no job can leave this machine lazily nevertheless; "" where it can.
    """
    if os.geteuid():  # the note of a run by root is not ours
        yield freezer.why_not_send()[0]
        return
    setting, note = Path("/proc/sys/fs/pipe-max-size"), Path(SHARED_MEMORY) / "omview-test-pipes"
    with contextlib.ExitStack() as stack:
        if "pipes" in freezer.why_not_send()[0] or note.exists():
            lock = stack.enter_context(open(note, "a+"))
            fcntl.flock(lock, fcntl.LOCK_SH)
            if int(before := setting.read_text()) < freezer.PIPE_BYTES:
                lock.write(before)
                lock.flush()
                setting.write_text(str(freezer.PIPE_BYTES))
        yield freezer.why_not_send()[0]
        if note.exists():
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                setting.write_text(note.read_text().split()[0])
                note.unlink()
