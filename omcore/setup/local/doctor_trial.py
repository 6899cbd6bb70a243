"""The doctor's trial: a program is started in a pod, saved and restored, as in a move.  Nothing is left behind."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import tempfile
from pathlib import Path

from omcore.common.credentials import become
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import OmError
from omcore.host.criu import Criu
from omcore.host.linux import syscalls
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodSpec
from omcore.types import JobId, RunSpec

CRIU_S = 120.0
NOBODY = 65534


def why_no_move(criu: Criu) -> str:
    """Return what keeps this user's programs from being saved and restored here; "" if one just was."""
    try:
        with tempfile.TemporaryDirectory(prefix="omview-doctor-", dir=SHARED_MEMORY) as place:
            asyncio.run(_move(criu, Path(place)))
    except OmError as error:
        return error.text
    except OSError as error:
        return f"{error.strerror}: {error.filename}"
    return ""


async def _move(criu: Criu, place: Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        pods = []
        for name in ("from", "to"):
            pods.append(await Pod.create(PodSpec(JobId("0" * 32), place / name, criu, place / "kdat"), lambda _: None))
            stack.push_async_callback(pods[-1].retire)
        (images := place / "images").mkdir()
        await pods[0].start(
            RunSpec(command=("sleep", "600"), cwd="/", env=(f"PATH={os.environ.get('PATH', os.defpath)}",))
        )
        await pods[0].dump(images, CRIU_S)
        await pods[1].restore(images, CRIU_S)


def _enter_as_user() -> None:
    """Create a pod's namespaces as an ordinary user with our Python: security policies exempt root and vary by path."""
    if os.geteuid() == 0:
        become(NOBODY, NOBODY, groups=None)
    syscalls.unshare(syscalls.CLONE_NEWUSER)
    syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID | syscalls.CLONE_NEWIPC)
    if os.fork():
        os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)


if __name__ == "__main__":
    try:
        _enter_as_user()
    except OSError as refusal:
        sys.exit(f"namespaces are refused to ordinary users: {refusal.strerror}")
