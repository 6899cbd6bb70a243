"""Whether this process is one of a job's."""

from __future__ import annotations

from pathlib import Path


def inside_job() -> bool:
    """Test for a pod by the /run that its shim has mounted; no engine can be reached from there."""
    return b"\nomview-run /run " in Path("/proc/self/mounts").read_bytes()
