"""`omview doctor` on seccomp filters that this command or the engine has inherited."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from omcore.client import connect
from omcore.common.paths import Paths
from omcore.errors import OmError
from omcore.host.linux import inherited_filter
from omcore.types import DoctorLine

_ASK_S = 5.0


def filter_lines(paths: Paths) -> Iterator[DoctorLine]:
    """Name a filter that keeps all jobs from moving to or from this node."""
    if inherited_filter.is_present():
        fix = inherited_filter.remedy()
    elif asyncio.run(_engine_has_one(paths)):
        fix = "only the engine has it: omview serve --restart; for a service, remove what sets it from the unit"
    else:
        return
    yield DoctorLine("bad", "seccomp", f"{inherited_filter.TEXT}: they run here, but none can move", fix)


async def _engine_has_one(paths: Paths) -> bool:
    try:
        async with asyncio.timeout(_ASK_S), await connect(paths.socket) as client:
            return inherited_filter.is_present(client.peer_pid())
    except OmError, TimeoutError:
        return False
