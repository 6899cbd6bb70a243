"""An engine for one Slurm allocation: new keys, all state in memory, and no process or file left afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from omcore.common import paths
from omcore.config import Config, load_config
from omcore.engine.launch import engine_inside
from omcore.errors import OmError, Refused
from omcore.host.criu import find_criu
from omcore.host.get_criu import MINIMUM
from omcore.host.linux import syscalls
from omcore.pods.control.pod import Pod

_PREFIX = "omview-batch-"
_TERMINATED = "terminated"
_WATCHDOG = f"""exec 3<&0
(trap ': >"$2/{_TERMINATED}"' TERM; trap '' USR1
(trap '' TERM; read -r _ <&3; [ -d "$2" ] && exec "$1" -P -m omcore.engine.allocation_engine "$2") & wait) &"""
"""The watchdog's shells have no parent, like pods, so Slurm treats them like the job.  One notes a SIGTERM.  The other
ends the pods if we are killed, at sites that find processes by their parents and so would leave pods running."""


def check_machine() -> None:
    """Raise `Refused` if no job can be saved here.  Call it before any thread is started."""
    node = os.uname().nodename
    if os.geteuid() and not _has_user_namespaces():
        text = f"{node} forbids user namespaces, and omview cannot run or save a job without them."
        raise Refused(text, "Run the command without omview batch, or ask the administrator to allow them.")
    if (criu := find_criu(private=paths.find_paths().criu)) is None or criu.version < MINIMUM:
        raise Refused(f"There is no suitable CRIU on {node}.", "On the login node: omview doctor --fix")


def _has_user_namespaces() -> bool:
    if child := os.fork():
        return os.waitpid(child, 0)[1] == 0
    try:
        syscalls.unshare(syscalls.CLONE_NEWUSER)
        syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID)
        os._exit(0)
    finally:
        os._exit(1)


class AllocationEngine:
    """The files of the engine for one Slurm allocation."""

    def __init__(self, place: Path) -> None:
        self._place = place
        usual = paths.find_paths()
        self.paths = paths.Paths(place / "state", place / "omview", place / "config.toml", usual.data, place / "images")

    @property
    def jobs_terminated(self) -> bool:
        """Whether Slurm has sent SIGTERM to all processes, and so to the jobs."""
        return (self._place / _TERMINATED).exists()

    async def remove(self) -> None:
        """End the engine's pods and delete its files, after it has stopped."""
        for directory in tuple(self.paths.runtime.glob("jobs/*/*.*/")):
            with contextlib.suppress(OmError, OSError):
                if pod := await Pod.find(directory, lambda _: None):
                    await pod.retire()
        shutil.rmtree(self._place, ignore_errors=True)


@contextlib.asynccontextmanager
async def allocation_engine(node: str, balance: bool) -> AsyncIterator[AllocationEngine]:
    """Run an allocation's engine in this process.  Only the user's settings about jobs apply."""
    own = load_config(paths.find_paths().config)
    config = Config(
        name=re.sub(r"[^A-Za-z0-9_.-]", "-", node)[:64].strip("_.-"),
        port=0,
        discover=False,
        balance=balance,
        gpus=False,
        max_guests=4096,
        processor=own.processor,
        checkpoint_files=own.checkpoint_files,
    )
    async with contextlib.AsyncExitStack() as stack:
        engine = AllocationEngine(_new_place(stack))
        stack.push_async_callback(engine.remove)
        for directory in (engine.paths.state, engine.paths.runtime):
            paths.make_private(directory)
        await stack.enter_async_context(engine_inside(engine.paths, config))
        yield engine


def _new_place(stack: contextlib.AsyncExitStack) -> Path:
    for state in paths.SHARED_MEMORY.glob(f"{_PREFIX}*/state"):  # of allocations that were killed
        with contextlib.suppress(OSError):
            if state.parent.lstat().st_uid == os.geteuid():
                os.close(_lock(state.parent))
                shutil.rmtree(state.parent)
    place = tempfile.mkdtemp(prefix=_PREFIX, dir=paths.SHARED_MEMORY)
    stack.callback(os.close, _lock(Path(place)))
    theirs, ours = os.pipe()
    stack.callback(os.close, ours)
    with open(theirs, "rb") as pipe:
        words, null = ["/bin/sh", "-c", _WATCHDOG, "omview-watchdog", sys.executable, place], subprocess.DEVNULL
        subprocess.run(words, stdin=pipe, stdout=null, stderr=null, cwd="/", start_new_session=True, check=False)
    return Path(place)


def _lock(place: Path) -> int:
    fd = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(fd)
        raise
    return fd


if __name__ == "__main__":
    asyncio.run(AllocationEngine(Path(sys.argv[1])).remove())
