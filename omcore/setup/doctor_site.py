"""`omview doctor` on this machine's network file systems and name services.  It waits for no server."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

from omcore.linux import procfs
from omcore.paths import Paths
from omcore.shim.caches.network_mounts import NetworkMounts, mount_at
from omcore.text import clean
from omcore.types import DoctorLine

_SHOWN = 6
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
    more = f", and {len(named) - _SHOWN} more" if named[_SHOWN:] else ""
    listed = ", ".join(clean(one, 120) for one in named[:_SHOWN]) + more
    yield DoctorLine("ok", "shared files", listed or "no network file system is mounted")
    for mount in shares:
        if option := min(_LOCAL_LOCKS.intersection(mount.super_options), default=""):
            text = f"{clean(mount.point, 120)} is mounted with {option}: a job's file locks hold on one node only"
            yield DoctorLine("warn", "shared files", text, f"as root: mount it without {option}")
        if any(option.startswith("sec=krb5") for option in mount.super_options):
            text = f"{clean(mount.point, 120)} needs Kerberos, and a ticket does not move with a job"
            yield DoctorLine("warn", "shared files", text, "run kinit on each node")
    if mount_at(state := os.path.realpath(paths.state), mounts) in shares:
        kind = network.kind_at(state)
        text = f"the engine's state is on {kind}: while that server stalls, the output of jobs and their moves wait"
        yield DoctorLine("warn", "shared files", text, "keep it on a local disk: omview help nfs")


def account_lines(nsswitch: Path = _NSSWITCH) -> Iterator[DoctorLine]:
    """Name the directories that accounts come from, and what that means for a job."""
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
