"""Gives a pod a /tmp that Slurm cannot take away.

Under `job_container/tmpfs`, /tmp is a directory that Slurm removes as it sends SIGTERM.  Linux then detaches whatever
is mounted on it, in all namespaces.  A user may not unmount it, so the pod gets a root that shows everything but /tmp.
"""

from __future__ import annotations

import os
import stat

from omcore.host.linux import procfs, syscalls
from omcore.shim.file_mounts import read_only, show_entry


def replace_tmp() -> None:
    """Switch to a root without the node's /tmp, if that is a bind mount of a directory; raises OSError."""
    roots = [mount.root for mount in procfs.mounts() if mount.point == "/tmp"]
    if not roots or roots[-1] == "/":
        return
    mode = stat.S_IMODE(os.stat("/").st_mode)  # CRIU compares it
    syscalls.mount("omview-root", "/tmp", "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, f"mode={mode:o},size=4m")
    os.mkdir("/tmp/tmp")
    for name in sorted(set(os.listdir("/")) - {"tmp"}):
        try:
            info = os.lstat(f"/{name}")
        except OSError:
            continue  # a stale mount, which the job could not use either
        show_entry(f"/{name}", info, f"/tmp/{name}")
    os.chdir("/tmp")
    syscalls.pivot_root()
    os.chdir("/")
    read_only("/")
