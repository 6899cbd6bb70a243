"""How much memory a move needs on each node.

Where both nodes have room, both keep whole images, from which a killed copy can be restored again.  Otherwise the move
is *streamed*: the source stores no page, and the destination frees each as the copy gets it.  Only shared and locked
memory and the stack then need room twice.
"""

from __future__ import annotations

from collections.abc import Iterable

from omcore.host.linux import procfs
from omcore.preflight.job_facts import Findings

POD_BYTES = 16 << 20
"""What a shim and CRIU take during a restore."""
SPARE_BYTES = 96 << 20
"""What a node needs beside a job that arrives: its pod, the transfer, and a view of its home's files."""
_LEAST_STREAMED = 32 << 20


def streamed_bytes(pids: Iterable[int], rss_bytes: int) -> int:
    """Return the part of these processes' size that needs no second copy in a streamed move; 0 if that is little."""
    if rss_bytes < _LEAST_STREAMED:
        return 0
    size = rss_bytes - sum(procfs.bytes_in(procfs.status_or_empty(pid), "RssShmem", "VmLck", "VmStk") for pid in pids)
    return size if size >= _LEAST_STREAMED else 0


def needs_images(findings: Findings, leaves_job: bool) -> bool:
    """Return whether a job holds something that its stopped original cannot give up and take back."""
    cannot_unlock = leaves_job or findings.worker or any(task.seccomp for task in findings.tasks)
    return (bool(findings.locks) and cannot_unlock) or "lock LEASE" in findings.holds or "fd fifo" in findings.holds


def to_arrive(rss_bytes: int, streamed: int) -> int:
    """Return the memory that the copy and its images take at the destination."""
    return 2 * rss_bytes - min(max(0, streamed), rss_bytes)
