"""The fork server of pods: one process that has loaded the shim, and forks the first process of each pod.

The engine starts it for the first guest (`control/spawn.py`).  It exits with the engine, or after an idle period.
Starting Python costs 18 ms of CPU and a fork 3 ms, which matters when ten guests arrive at once.  It knows nothing
about jobs, and the pods that it made outlive it.

On descriptor 0 each message is one byte with four descriptors: a socket on which the set-up comes, and "ok" or the
error is said; the pod's log; and its two listening sockets.
"""

from __future__ import annotations

import gc
import os
import select
import sys

from omcore.host.linux import syscalls
from omcore.pods.shim import main as podmain

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_GIVEN = 4
_IDLE_MS = 60_000
_REAP_MS = 20


def main() -> None:
    """Make pods until the engine closes descriptor 0 or there was none to make for a minute."""
    syscalls.set_name(b"omview-pods")
    gc.freeze()  # what is loaded stays shared with the pods
    poll = select.poll()
    poll.register(0, select.POLLIN)
    children = 0
    while True:
        waited = children
        ready = poll.poll(_REAP_MS if children else _IDLE_MS)
        while children and os.waitpid(-1, os.WNOHANG)[0]:
            children -= 1
        if not ready:
            if waited:
                continue
            return
        given = syscalls.receive_fds(0, _GIVEN)
        if len(given) != _GIVEN:
            return
        if os.fork() == 0:
            _become(*given)
        children += 1
        for fd in given:
            os.close(fd)


def _become(line: int, log: int, listener: int, pages: int) -> NoReturn:
    """Turn this fork into a shim, as if it had been started on its own."""
    try:
        for fd, name in ((line, 0), (line, 1), (log, 2)):
            os.dup2(fd, name)
        os.close(line)
        os.close(log)
        podmain.main((listener, pages))
        os._exit(0)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(1)
