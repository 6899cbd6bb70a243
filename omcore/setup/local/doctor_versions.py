"""What `omview doctor` says and does about the versions of omview and CRIU, which should be the same on all nodes.

CRIU is updated only when another node or a refused job has a newer one.  Debian offers one version at a time, and to
fetch it without need would bring an untested CRIU, and a node that jobs cannot leave.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator

from omcore.client import connect
from omcore.common.paths import Paths, system_paths
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.criu import Criu, find_criu
from omcore.host.private_criu import NoCriu, Say, dotted, noted_wanted, untested
from omcore.runtime.updates import how_to_update
from omcore.setup.local.criu.fetch import get_criu
from omcore.setup.local.doctor_site import some_names
from omcore.types import ClusterView, DoctorLine

ASK_S = 10.0
SUBJECT = "CRIU version"
FIX = "omview doctor --fix"

Versions = dict[str, tuple[int, ...]]


def version_lines(criu: Criu, places: Paths) -> Iterator[DoctorLine]:
    """Warn of a CRIU that is untested, or that differs from what other nodes have or a job needs."""
    if warning := untested(criu.version):
        yield DoctorLine("warn", SUBJECT, warning, "update omview; until then, move with omview migrate --verify")
    others = asyncio.run(_ask_engine(places))
    wanted = _wanted(places, others)
    if wanted > criu.version:
        if newer := [name for name, version in others.items() if version > criu.version]:
            text = f"older than on {some_names(newer)}: jobs cannot come from there"
        else:
            text = f"a job was refused because it was saved by CRIU {dotted(wanted)}"
        yield DoctorLine("warn", SUBJECT, text, _not_by_us(places, wanted) or FIX)
    if older := [name for name, version in others.items() if version < criu.version]:
        yield DoctorLine("warn", SUBJECT, f"newer than on {some_names(older)}: jobs cannot go there", f"there: {FIX}")


def release_lines(places: Paths) -> Iterator[DoctorLine]:
    """Warn of an engine that is from before an update, and of nodes that need an update."""
    view, other_version = asyncio.run(_look(places))
    if other_version:
        yield DoctorLine("warn", "omview version", "the running engine is of another build", "omview serve --restart")
    if view and (old := [node for node in view.nodes if node.needs_update]):
        new = next(node for node in view.nodes if not node.needs_update)
        text = f"older on {some_names([node.name for node in old])}: no job starts or moves between releases"
        yield DoctorLine("warn", "omview version", text, how_to_update(old[0].info, new.info, view.engine == "system"))


def update_criu(places: Paths, say: Say) -> None:
    """Fetch a newer CRIU if another node has one, or a refused job needs one.  Raises NoCriu."""
    criu, others = find_criu(private=places.criu), asyncio.run(_ask_engine(places))
    wanted = _wanted(places, others)
    if criu is None or wanted <= criu.version:
        return
    if step := _not_by_us(places, wanted):
        raise NoCriu(f"CRIU {dotted(criu.version)} is not updated", step)
    try:
        get_criu(places.criu, say, wanted)
    except NoCriu as error:
        if holders := [name for name, version in others.items() if version == wanted]:
            step = f"to bring its CRIU, run on {clean(holders[0], 64)}: omview add {os.uname().nodename}"
        raise NoCriu(error.text, step or error.hint) from error


def _wanted(places: Paths, others: Versions) -> tuple[int, ...]:
    return max((noted_wanted(places.criu), *others.values()))


def _not_by_us(places: Paths, wanted: tuple[int, ...]) -> str:
    """Return the step that updates CRIU if `--fix` cannot do it for this user, else ""."""
    if os.environ.get("OMVIEW_CRIU"):
        return f"unset OMVIEW_CRIU or set it to CRIU {dotted(wanted)}; then: omview serve --restart; {FIX}"
    return f"as root: {FIX}" if os.geteuid() and places == system_paths({}) else ""


async def _ask_engine(places: Paths) -> Versions:
    """Return the CRIU of each other node that has one; nothing if no engine tells."""
    view, _ = await _look(places)
    return {node.name: node.info.criu for node in view.nodes if node.info.criu and not node.me} if view else {}


async def _look(places: Paths) -> tuple[ClusterView | None, bool]:
    """Return the engine's view, or None if none answers, and whether it is of another build than this command."""
    try:
        async with asyncio.timeout(ASK_S), await connect(places.socket) as client:
            return await client.snapshot(), bool(client.other_version)
    except OmError, TimeoutError:
        return None, False
