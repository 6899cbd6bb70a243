"""An engine for one Slurm allocation: new keys, all state on the node, and no process or file left afterwards."""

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

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common import paths
from omcore.config import Config, load_config
from omcore.engine.launch import engine_inside
from omcore.errors import NEEDS_CRIU, OmError, Refused
from omcore.host.criu import find_criu
from omcore.host.linux import procfs, syscalls
from omcore.host.private_criu import MINIMUM
from omcore.pods.control.pod import Pod

_PREFIX = "omview-batch-"
_ON_DISK = Path("/var/tmp")
_ROOM_BYTES = 256 << 20  # for journals, the ends of the jobs' output, and saved libraries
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
        raise Refused(
            f"There is no suitable CRIU on {node}.", "On the login node: omview doctor --fix", code=NEEDS_CRIU
        )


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
        data, images = paths.find_paths().data, paths.SHARED_MEMORY / f"{place.name}-images"
        self.paths = paths.Paths(
            place / "state", place / "omview", place / "config.toml", data, images, single_use=True
        )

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
        self.delete_files()

    def delete_files(self) -> None:
        """Delete the engine's directories."""
        if not paths.is_taken(images := paths.claimed_images(self.paths)):
            shutil.rmtree(images, ignore_errors=True)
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
    found = [state for parent in (_ON_DISK, paths.SHARED_MEMORY) for state in _states_in(parent)]
    for state in found:  # of allocations that were killed
        with contextlib.suppress(OSError):
            if state.parent.lstat().st_uid == os.geteuid():
                os.close(_lock(state.parent))
                AllocationEngine(state.parent).delete_files()
    on_disk = not _has_own_shared_memory() and _is_usable(_ON_DISK)
    place = tempfile.mkdtemp(prefix=_PREFIX, dir=_ON_DISK if on_disk else paths.SHARED_MEMORY)
    stack.callback(os.close, _lock(Path(place)))
    theirs, ours = os.pipe()
    stack.callback(os.close, ours)
    with open(theirs, "rb") as pipe:
        words, null = ["/bin/sh", "-c", _WATCHDOG, "omview-watchdog", sys.executable, place], subprocess.DEVNULL
        subprocess.run(words, stdin=pipe, stdout=null, stderr=null, cwd="/", start_new_session=True, check=False)
    return Path(place)


def _states_in(parent: Path) -> list[Path]:
    """Return the state directories of allocations.  On a file server a lock may not show that one is in use."""
    return list(parent.glob(f"{_PREFIX}*/state")) if _is_local(parent) else []


def _has_own_shared_memory() -> bool:
    """Return whether the allocation has a /dev/shm of its own.

    logind deletes a user's files in the node's at their last logout (RemoveIPC), so the engine avoids that one.  A
    private one is the safest place, because such a site may empty /var/tmp too as early as it sends SIGTERM.
    """
    try:
        ours, nodes = (
            [mount.device for mount in procfs.mounts(of) if mount.point == str(paths.SHARED_MEMORY)][-1:]
            for of in ("self", 1)
        )
    except OSError:  # hidepid
        return False
    return ours != nodes


def _is_usable(parent: Path) -> bool:
    return os.access(parent, os.W_OK) and _is_local(parent) and shutil.disk_usage(parent).free >= _ROOM_BYTES


def _is_local(parent: Path) -> bool:
    return not NetworkMounts().kind_at(os.path.realpath(parent))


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


def delete_undo_logs(directory: Path, keep_newest: bool) -> None:
    """Delete the undo logs of a batch job's saves; with `keep_newest`, not that of the last one.  Blocks."""
    from omcore.checkpoints.recovery.files.undo.log import prune_within  # as slow to load as the engine

    prune_within(str(directory), keep_newest)
