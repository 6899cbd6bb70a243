"""`omview doctor` on this machine's network file systems and name services.  It waits for no server."""

from __future__ import annotations

import asyncio
import os
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from omcore.capture.nfs.network_mounts import NetworkMounts, mount_at
from omcore.client import connect
from omcore.common.paths import Paths
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.linux import procfs
from omcore.types import Check, DoctorLine, MatrixView

_SHOWN = 6
_ASK_S = 30.0
_DISKS = "shared disks"
_ALL_SERVED = ". Jobs from here get their files from this node, and then pause while it is off"
_SOME_SERVED = (
    ". A job that works on a shared disk normally has that node's /usr, /etc, /var and /opt."
    " One that uses this node's files pauses while it is off"
)
_SYSTEM = ("/proc/", "/boot", "/efi")
_NSSWITCH = Path("/etc/nsswitch.conf")
_LOCAL_USERS = {"files", "compat", "systemd", "db", "altfiles"}
_CONNECTED = {"sss": "sssd", "winbind": "winbindd"}
_LOCAL_LOCKS = {"nolock", "nobrl", "localflock", "local_lock=all", "local_lock=flock", "local_lock=posix"}


def site_lines(paths: Paths, mounts: list[procfs.Mount] | None = None) -> Iterator[DoctorLine]:
    """Name the network mounts, and what about them gets in a job's way."""
    mounts = procfs.mounts() if mounts is None else mounts
    network = NetworkMounts(mounts)
    visible = {mount.point: mount for mount in mounts if mount.point not in network.exported}.values()
    shares = [mount for mount in visible if network.kind_at(mount.point)]
    named = [f"{mount.point} ({mount.kind} from {mount.source})" for mount in shares]
    named += [f"{place} (served by this node)" for place in network.exported]
    automatic = [mount for mount in visible if mount.kind == "autofs" and not mount.point.startswith(_SYSTEM)]
    named += [f"{mount.point} (mounted on demand)" for mount in automatic]
    if named:
        yield DoctorLine("ok", "network mounts", some_names(named))
    for mount in shares:
        if option := min(_LOCAL_LOCKS.intersection(mount.super_options), default=""):
            text = f"{clean(mount.point, 120)} is mounted with {option}: a job's file locks hold on one node only"
            yield DoctorLine("warn", "network mounts", text, f"as root: mount it without {option}")
        if _has_kerberos(mount):
            text = f"{clean(mount.point, 120)} needs Kerberos, and a ticket does not move with a job"
            yield DoctorLine("warn", "network mounts", text, "run kinit on each node")
    if (own := mount_at(state := os.path.realpath(paths.state), mounts)) and own in shares:
        when = "once your Kerberos ticket expires, or " * _has_kerberos(own) + "while that server stalls"
        text = f"the engine's state is on {network.kind_at(state)}: {when}, the output of jobs and their moves wait"
        yield DoctorLine("warn", "network mounts", text, "keep it on a local disk: omview help nfs")


def _has_kerberos(mount: procfs.Mount) -> bool:
    return any(option.startswith("sec=krb5") for option in mount.super_options)


def sharing_lines(paths: Paths) -> Iterator[DoctorLine]:
    """Say which disks each other node shares with this one, if an engine runs that can prove it."""
    yield from sharing_of(*asyncio.run(_ask_nodes(paths)))


def sharing_of(matrix: MatrixView, me: int) -> Iterator[DoctorLine]:
    """Describe what the nodes share with node `me`.  Nodes that are alike have one line."""
    alike: dict[tuple[tuple[tuple[str, bool | None], ...], Check | None], list[str]] = defaultdict(list)
    for node in matrix.nodes:
        if node.number != me:
            alike[node.shared, node.no_view].append(node.name)
    for (disks, obstacle), names in alike.items():
        nodes = some_names(names)
        if not disks:
            yield DoctorLine("warn", _DISKS, f"{nodes}: not known, for lack of an answer", "see: omview nodes")
            continue
        same, others = ([path for path, proven in disks if bool(proven) is wanted] for wanted in (True, False))
        text = f"{nodes}: {some_names(same) or 'none'}" + (f"; not {some_names(others)}" if same and others else "")
        if obstacle is not None and obstacle.code == "only_look":
            yield DoctorLine("ok", _DISKS, f"{text}. No job from here goes there: {clean(obstacle.text, 300)}")
        elif obstacle is not None:
            text += f". Only jobs that work on a shared disk go there: {clean(_in_a_sentence(obstacle), 300)}"
            yield DoctorLine("warn", _DISKS, text, clean(obstacle.hint, 200))
        else:
            yield DoctorLine("ok", _DISKS, text + (_SOME_SERVED if same else _ALL_SERVED) * bool(others))
    if matrix.left_out:
        yield DoctorLine("ok", _DISKS, f"{matrix.left_out} more nodes were not asked")


def _in_a_sentence(obstacle: Check) -> str:
    return "FUSE cannot be used there" if obstacle.code == "fuse_missing" else obstacle.text


async def _ask_nodes(paths: Paths) -> tuple[MatrixView, int]:
    try:
        async with asyncio.timeout(_ASK_S), await connect(paths.socket) as client:
            return await client.matrix(), (await client.snapshot()).number
    except OmError, TimeoutError:
        return MatrixView((), ()), 0


def some_names(names: list[str]) -> str:
    """List the first few of these nodes, and count the others."""
    more = f", and {len(names) - _SHOWN} more" if names[_SHOWN:] else ""
    return ", ".join(clean(one, 120) for one in names[:_SHOWN]) + more


def account_lines(nsswitch: Path = _NSSWITCH) -> Iterator[DoctorLine]:
    """Report the directory services that provide accounts, and how they affect jobs."""
    try:
        line = re.search(r"^\s*passwd\s*:([^#\n]*)", nsswitch.read_text(errors="replace"), re.MULTILINE)
    except OSError:
        return
    sources = [one for one in re.sub(r"\[.*?\]", " ", line[1] if line else "").split() if one not in _LOCAL_USERS]
    text = f"from {clean(', '.join(sources), 120)}"
    if daemon := next((_CONNECTED[one] for one in sources if one in _CONNECTED), ""):
        text += f"; a program that has asked {daemon} for a name cannot move until that hangs up, after an idle minute"
    if sources:
        yield DoctorLine("ok", "accounts", text)
