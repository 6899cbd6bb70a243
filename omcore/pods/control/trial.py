"""Shows that restores work on this node: a small program is saved in one pod and restored in another."""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path

from omcore.common.paths import SHARED_MEMORY
from omcore.host.criu import Criu
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodSpec
from omcore.types import JobId, RunSpec

_CRIU_S = 120.0


async def save_and_restore(criu: Criu | None) -> None:
    """Run the trial, which leaves nothing behind; raises OmError or OSError if it fails."""
    async with contextlib.AsyncExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="omview-trial-", dir=SHARED_MEMORY)))
        pods = []
        for name in ("from", "to"):
            pods.append(await Pod.create(PodSpec(JobId("0" * 32), place / name, criu, place / "kdat"), lambda _: None))
            stack.push_async_callback(pods[-1].retire)
        (images := place / "images").mkdir()
        path = os.pathsep.join(filter(None, (os.defpath, os.environ.get("PATH"))))
        await pods[0].start(RunSpec(command=("sleep", "600"), cwd="/", env=(f"PATH={path}",)))
        await pods[0].dump(images, _CRIU_S)
        await pods[1].restore(images, _CRIU_S)
