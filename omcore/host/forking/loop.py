"""The main loop of a fork server."""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would bring 1 MiB of enumerations
import os
import sys

from omcore.host.linux import syscalls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import NoReturn

KEEP_S = 300.0
"""How long a fork server outlasts its last use.  A job that has spread often moves again as its first parts end."""


def serve(work: Callable[..., int], descriptors: int = 1) -> NoReturn:
    """Fork a child for each request, until the engine hangs up.

    A request carries this many `descriptors`.  The child calls `work` with them, and exits with the result.
    """
    _signal.signal(_signal.SIGCHLD, _signal.SIG_IGN)  # nobody waits for the children: they report on their sockets
    while True:
        given = syscalls.receive_fds(0, descriptors)
        if len(given) != descriptors:
            break
        if os.fork() == 0:
            _run_child(work, given)
        for fd in given:
            os.close(fd)
    os._exit(0)


def _run_child(work: Callable[..., int], given: list[int]) -> NoReturn:
    status = 1
    try:
        null = os.open(os.devnull, os.O_RDWR)
        os.dup2(null, 0)  # the child may become a user, who must not get the requests of others
        os.close(null)
        _signal.signal(_signal.SIGCHLD, _signal.SIG_DFL)  # the child may wait for children of its own
        status = work(*given)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(status)
