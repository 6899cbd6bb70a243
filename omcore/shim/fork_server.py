"""The fork server of pods: one process that has loaded the shim, and forks the first process of each pod.

The engine starts it on first use (`control/spawn.py`).  It exits with the engine, or when that has had no pod for a
while.  A fork costs a fraction of Python's start, and shares most of its memory with the other pods.  The server knows
nothing about jobs, and the pods that it made outlive it.

Each request (see `host/forking`) has four descriptors: a socket for the pod's configuration and the reply ("ok" or
an error); the pod's log; and its two listening sockets.
"""

from __future__ import annotations

import codecs
import gc
import os

from omcore.host.forking.loop import serve
from omcore.host.linux import syscalls
from omcore.protocol import records
from omcore.shim import main as shim_main
from omcore.shim.protocol import Call


def main() -> None:
    """Make pods until the engine closes descriptor 0."""
    syscalls.set_name(b"omview-pods")
    codecs.lookup("ascii")  # or each pod would import it
    records.prepare(Call)  # or each pod would, in memory of its own
    gc.freeze()  # what is loaded stays shared with the pods
    serve(_run_shim, descriptors=4)


def _run_shim(engine: int, log: int, listener: int, pages: int) -> int:
    """Turn this fork into a shim, as if it had been started on its own."""
    for fd, name in ((engine, 0), (engine, 1), (log, 2)):
        os.dup2(fd, name)
    os.close(engine)
    os.close(log)
    shim_main.main((listener, pages))
    return 0
