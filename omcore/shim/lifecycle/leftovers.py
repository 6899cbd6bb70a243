"""Decides when a job is over whose root has exited while other processes still run.

A task of a list lasts as long as its programs in the background, except daemons with a session of their own.  What a
worker leaves runs as long as its job.  What an adopted program leaves runs to its end, as it would have without omview.
So does all of a job that was told to end, since a script dies long before its program has saved its work; whoever has
set a time for that sends SIGKILL.  All other processes get a moment to finish, and are then killed and named.
"""

from __future__ import annotations

import contextlib
import os
import time

from omcore.capture import processes
from omcore.protocol import frames

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from omcore.capture.terminal import Pty
    from omcore.shim.stdio import Relay

LOOK_MS = 250  # nothing announces that a process has detached itself
_GRACE_S = 2.0  # for a `tee` or a signal handler to finish; a daemon delays the job's end by as much
_MOST_NAMES = 5
_ENDING = (1, 2, 3, 9, 15)
_SIGHUP, _SIGPIPE, _SIGTERM = 1, 13, 15
_IGNORED = 33  # the field of /proc/PID/stat


class Leftovers:
    """The processes that outlive the root of one job."""

    def __init__(self, of_task: bool = False) -> None:
        self.of_task = of_task
        self.of_adopted = False
        self.root_status: int | None = None  # the wait status of a root whose leftovers still run
        self.awaited = ""  # the names of those for which the job has waited more than a moment
        self.killed = ""
        self.outlive: Callable[[int], None] | None = None  # tells a worker's job the wait status of its root
        self._outlived = False
        self._root_end: list[Any] | None = None
        self._until = 0.0
        self._failure = 0  # the wait status of an awaited program that was killed
        self._told = 0  # the signal by which all processes were told to end
        self._told_at = 0.0

    @property
    def told(self) -> int:
        """The signal by which the job was told to end, or 0.  One that it has outlived had another meaning."""
        is_outlived = self._told != _SIGTERM and (self._until or time.monotonic()) - self._told_at > frames.OUTLIVED_S
        return 0 if is_outlived else self._told

    def may_wait(self, status: int) -> bool:
        """Return whether the job can last for more than a moment after its root has exited with `status`."""
        return self.of_adopted or bool(self.told) or (self.of_task and os.WIFEXITED(status))

    def final_status(self, status: int, found: list[processes.Task]) -> int | None:
        """Return the wait status of the job whose root has exited with `status`, or None if it must not end yet."""
        now = time.monotonic()
        self._until = self._until or now + _GRACE_S
        # Zombies count: their status is still to come, or only their first thread has ended.
        left = [one for one in found if not processes.is_fork_of_shim(one.pid)]
        waits = self.of_task and os.WIFEXITED(status)
        awaited = [one for one in left if waits and one.sid == os.getsid(0) and (one.ppid == 1 or not one.ended)]
        if self.of_adopted or self.told == _SIGTERM:
            awaited = left
        elif told := self.told:  # a shell has its background processes ignore SIGINT and SIGQUIT
            awaited += [one for one in left if not one.field(_IGNORED) >> told - 1 & 1]
        if awaited and now >= self._until:
            self.awaited = _names(awaited)
        if left and self.outlive and not self._outlived and now >= self._until:
            self._outlived = True
            self.outlive(status)
        if awaited or (left and (self._outlived or now < self._until)):
            self.root_status = status
            return None
        self.root_status, self.killed = None, _names(left)
        return status or self._failure

    def root_end(self, relay: Relay | None) -> list[Any] | None:
        """Return the fields of the message `RootEnd` once the deputy of an adopted program may end before its job.

        It must stay while another process can still write to one of its pipes or files.
        """
        if not (self.of_adopted and self.awaited and relay) or self.root_status is None:
            return self._root_end
        streams = [relay.streams.get(name) for name in frames.STREAMS]
        in_use = relay.channels.open or any(one and one.fd >= 0 for one in streams[:2])
        if self._root_end is None and not in_use:
            self._root_end = [os.waitstatus_to_exitcode(self.root_status), [one.made if one else 0 for one in streams]]
        return self._root_end

    def tell_all(self, number: int) -> None:
        """Note that every process of the job gets this signal, whatever its process group."""
        if number in _ENDING and self._told != _SIGTERM:
            self._told, self._told_at = number, time.monotonic()

    def save(self) -> list[int]:
        """Return the entry for relay.img: the signal by which the job was told to end, and how many ms ago."""
        return [self.told, int((time.monotonic() - self._told_at) * 1000) if self.told else 0]

    def load(self, saved: dict[str, Any]) -> None:
        """Continue from relay.img; raises ValueError or TypeError if it is damaged."""
        self.of_task, self.of_adopted = bool(saved.get("is_task")), bool(saved.get("is_adopted"))
        number, age_ms = map(int, saved.get("told", (0, 0)))
        self._told, self._told_at = number * (number in _ENDING), time.monotonic() - age_ms / 1000

    def signalled(self, number: int) -> None:
        """Note that the whole job gets this signal.  A task that it cuts short is not done."""
        if self.of_task and self.root_status is not None and number in _ENDING:
            self.root_status, self._until = number, time.monotonic() + _GRACE_S

    def ended(self, status: int) -> None:
        """Note the end of an orphan.  In the first moment, its task may have killed it on purpose."""
        if self.of_task and self.awaited and os.WIFSIGNALED(status) and os.WTERMSIG(status) != _SIGPIPE:
            self._failure = status


def hang_up_orphans(found: list[processes.Task], root: int, pty: Pty | None) -> None:
    """Do what Linux does when a shell has ended: hang up its command in the foreground, and its stopped ones.

    In a pod it does not, because the shim leads the session and takes in the orphans.
    """
    session, front = os.getsid(0), 0
    if pty is not None:
        with contextlib.suppress(OSError):
            front = pty.foreground()
    ours = [task for task in found if task.sid == session and task.pgid not in (0, 1, root, os.getpgrp())]
    for group in {task.pgid for task in ours if task.pgid == front or task.state == "T"}:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(group, _SIGHUP)
            os.killpg(group, processes.SIGCONT)


def _names(found: list[processes.Task]) -> str:
    names = sorted({os.fsencode(one.name).decode("utf-8", "replace") for one in found})
    return ", ".join(names[:_MOST_NAMES]) + " and more" * (len(names) > _MOST_NAMES)
