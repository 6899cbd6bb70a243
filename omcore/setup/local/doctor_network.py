"""Doctor checks for `omview run --net home`.  Everything else works without it, so no finding is "bad"."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from omcore.common.paths import Paths
from omcore.errors import Refused
from omcore.host.criu import find_criu
from omcore.pods.home_network.passt import try_out
from omcore.pods.home_network.requirements import BUFFER_BYTES, OLDEST, find_passt, small_buffers, tun_checks
from omcore.types import DoctorLine

_FIX = "omview doctor --fix"


def network_lines(paths: Paths) -> Iterator[DoctorLine]:
    """Check passt, /dev/net/tun and the socket buffers."""
    yield _passt_line(paths)
    for check in tun_checks():
        yield DoctorLine("warn", "tun", check.text, check.hint)
    if small_buffers():
        fix = f"as root: sysctl net.core.wmem_max={BUFFER_BYTES}"
        yield DoctorLine("warn", "socket buffers", "small: downloads with --net home are slower", fix)


def wants_passt(paths: Paths) -> bool:
    """Return whether to install omview's own passt: none was found, or it cannot change a running job's ports."""
    program = find_passt(paths.criu, find_criu(private=paths.criu))
    return program is None or not program.pesto


def _passt_line(paths: Paths) -> DoctorLine:
    program = find_passt(paths.criu, find_criu(private=paths.criu))
    if program is None:
        return DoctorLine("warn", "passt", f"none of {OLDEST} or later: no job with --net home starts here", _FIX)
    try:
        asyncio.run(try_out(program))
    except Refused as error:
        return DoctorLine("warn", "passt", error.text, error.hint)
    if not program.pesto:
        return DoctorLine("warn", "passt", f"{program.version} cannot change the ports of a running job", _FIX)
    return DoctorLine("ok", "passt", f"{program.version} in {program.passt[-1]}")
