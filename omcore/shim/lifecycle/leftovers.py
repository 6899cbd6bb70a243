"""Decides when a job is over whose root has exited while other processes still run.

A job lasts as long as its programs in the background.  If they form one tree, its top becomes the root, the *heir*, so
that the job can still move.  Daemons are not awaited, and live on (`daemons.py`).  A root that a signal has killed
leaves its helpers behind too, so then only what a shell, nohup or setsid has detached is awaited.

A part lasts in the same way.  If its calls are trapped, its parent sees its root end, and a fork of its deputy stands
for the rest.  Its daemons need that one, so they end with the job.

What an adopted program leaves runs to its end, as it would have without omview.  So does all of a job that was told to
end, since a script dies long before its program has saved its work; whoever has set a time for that sends SIGKILL.
All other processes, as those of a batch script, get a moment to finish, and are then killed and named.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from typing import Any

from omcore.capture import pod_processes
from omcore.capture.kinds.proc_view import deputy_looks
from omcore.capture.pod_terminal import Pty
from omcore.capture.saved_facts import SavedFacts
from omcore.host.linux import procfs
from omcore.protocol import frames
from omcore.shim.inherited.channels import OutputChannel
from omcore.shim.lifecycle import family
from omcore.shim.lifecycle.daemons import Detached
from omcore.shim.stdio import Relay

LOOK_MS = 250  # nothing announces that a process has detached itself
_MOMENT_S = 0.2  # a job whose rest ends as quickly, such as a `tee`, ends in one piece
_GRACE_S = 2.0  # for a `tee` or a signal handler to finish before it is killed
_MOST_NAMES = 5
_ENDING = (1, 2, 3, 9, 15)
_SIGHUP, _SIGINT, _SIGKILL, _SIGPIPE, _SIGTERM = 1, 2, 9, 13, 15
_IGNORED, _CAUGHT = 33, 34  # fields of /proc/PID/stat


class Leftovers:
    """The processes that outlive the root of one job.  `awaits`: the job lasts as long as they do."""

    def __init__(self, awaits: bool = False, spares_daemons: bool = True) -> None:
        self.awaits = awaits
        self.of_adopted = False
        self.spares_daemons = spares_daemons
        self.root_status: int | None = None  # the job's wait status while it has no root, but leftovers
        self.has_heir = self._has_had_heir = False
        self.awaited = ""  # the names of those for which a job without a root has waited more than a moment
        self.killed = ""
        self.daemons = ""  # the names of those that live on after the job's end
        self.outlive: Callable[[int, str], None] | None = None  # see `TrappedCalls.outlive`
        self._outlived = self._is_worker = False
        self._deputies: dict[int, str] = {}  # those that are left, as `deputy_looks.among` returns them
        self._detached = Detached()
        self._at_work: set[int] = set()  # those with a session of their own that are no daemons
        self._hung_up: dict[int, pod_processes.Task] = {}
        self._first, self._first_at = 0, 0.0  # the wait status of the first process, and when it ended; 0: it runs
        self._root_end: list[Any] | None = None
        self._reads_input, self._input_due = True, 0.0
        self._until = 0.0
        self._failure = 0  # the wait status of an awaited program that was killed
        self._told = 0  # the signal by which all processes were told to end
        self._told_at = 0.0

    @property
    def told(self) -> int:
        """The signal by which the job was told to end, or 0.  One that it has outlived had another meaning."""
        is_outlived = self._told != _SIGTERM and (self._until or time.monotonic()) - self._told_at > frames.OUTLIVED_S
        return 0 if is_outlived else self._told

    def may_wait(self) -> bool:
        """Return whether the job can last for more than a moment after its root has exited."""
        return self.awaits or self.of_adopted or bool(self.told or self.outlive)

    def final_status(self, status: int, found: list[pod_processes.Task], relay: Relay | None = None) -> int | None:
        """Return the wait status of the job whose root has exited with `status`, or None if it must not end yet."""
        now = time.monotonic()
        if self.has_heir:
            self.ended(status)
            self.has_heir, self._has_had_heir, status = False, True, self._first
        elif not self._first_at:
            self._first, self._first_at = status, now
        self._until = self._until or now + _GRACE_S
        # Zombies count: their status is still to come, or only their first thread has ended.
        left = [one for one in found if not pod_processes.is_fork_of_shim(one.pid)]
        self._look_at(left, relay)
        if self.awaits and not (self.awaited or self.told or self._has_had_heir):
            self._hang_up_stopped(left)
        awaited = self._awaited(status, left)
        if awaited and now >= (self._first_at + _MOMENT_S if self.awaits and not self.told else self._until):
            self.awaited = _names(awaited)
        if left and self.outlive and (self._outlived or now >= self._until):
            self._outlived = True
            at_work = any(one.sid == os.getsid(0) or one.pid in self._at_work for one in left)
            self.outlive(status, "" if at_work else _names(left))
        daemons = [one for one in left if self._is_daemon(one)]
        doomed = [one for one in left if one not in daemons]
        if awaited or (doomed and (self._outlived or now < self._until)):
            self.root_status = status
            return None
        for one in doomed if daemons else ():  # otherwise the job's end kills all
            with contextlib.suppress(ProcessLookupError):
                os.kill(one.pid, _SIGKILL)
        killed = _names([*doomed, *self._hung_up.values()], self._deputies)
        self.root_status, self.killed, self.daemons = None, killed, _names(daemons)
        return 0 if self._outlived else status or self._failure  # the job has had the status of a worker's root

    def _look_at(self, left: list[pod_processes.Task], relay: Relay | None) -> None:
        self._deputies = deputy_looks.among([one.pid for one in left])
        self._at_work = self._detached.at_work(left, relay, self._is_worker)

    def _hang_up_stopped(self, left: list[pod_processes.Task]) -> None:
        """Do what Linux does to the stopped processes that a command leaves, since nobody would continue them."""
        for one in left:
            if one.state == "T" and one.sid == os.getsid(0):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(one.pid, _SIGHUP)
                    os.kill(one.pid, pod_processes.SIGCONT)
                if not (_ignores(one, _SIGHUP) or one.field(_CAUGHT) >> _SIGHUP - 1 & 1):
                    self._hung_up[one.pid] = one

    def _awaited(self, status: int, left: list[pod_processes.Task]) -> list[pod_processes.Task]:
        if self.of_adopted or self.told == _SIGTERM:
            return left
        if told := self.told:  # a shell has its background processes ignore SIGINT and SIGQUIT
            return [one for one in left if not _ignores(one, told)]
        living = [one for one in left if self.awaits and (one.ppid == 1 or not one.ended)]
        ours = [one for one in living if self._is_at_work(one.pid, one.sid)]
        if os.WIFEXITED(status):
            return ours
        return [one for one in ours if one.pid in self._at_work or _ignores(one, _SIGINT) or _ignores(one, _SIGHUP)]

    def _is_at_work(self, pid: int, session: int) -> bool:
        if pid in self._deputies:  # its part would end with the job, in whichever session it is
            return not self._deputies[pid]
        return session == os.getsid(0) or pid in self._at_work

    def _is_daemon(self, task: pod_processes.Task) -> bool:
        can_stay = self.spares_daemons and not (self._is_worker or task.pid in self._deputies)
        return self.awaits and can_stay and not (self.told or task.ended) and task.sid != os.getsid(0)

    def take_heir(self, found: list[pod_processes.Task]) -> int:
        """Return the process that becomes the root of a job without one, or 0.  CRIU saves only a single tree."""
        tops = [one for one in found if one.ppid == 1]
        may = self.awaits and self.awaited and self.root_status == self._first and not (self.told or self._is_worker)
        if not may or len(tops) != 1 or tops[0].ended or not self._awaited(self._first, tops):
            return 0
        self.has_heir, self.root_status, self.awaited, self._until = True, None, "", 0.0
        return tops[0].pid

    def watch_heir(self, root: int, relay: Relay | None) -> None:
        """Leave the job without a root again if its heir has become a daemon."""
        if not self.has_heir:
            return
        for heir in procfs.stats([root]):
            family_left = [heir] if heir.sid == os.getsid(0) else procfs.stats(procfs.family(root))
            self._look_at(family_left, relay)
            if not (heir.ended or any(self._is_at_work(one.pid, one.sid) for one in family_left)):
                self.has_heir, self._has_had_heir, self.root_status = False, True, self._first

    def root_end(self, relay: Relay | None) -> list[Any] | None:
        """Return the fields of the message `RootEnd` once whoever stands for the first process may end before its job.

        `relay`: None unless the job runs.  The deputy of an adopted program must stay while another process can still
        write to one of its pipes or files.
        """
        if relay is None or not (self.has_heir or (self.awaited and self.root_status is not None)):
            return self._root_end
        streams = [relay.streams.get(name) for name in frames.STREAMS]
        status = os.waitstatus_to_exitcode(self._first)
        if self.awaits and not self.told and (self._root_end or self._has_delivered(relay)):
            before = self._root_end[1] if self._root_end else [one.made + one.unread() if one else 0 for one in streams]
            closed = [one is not None and one.fd < 0 for one in streams]
            printed = [one.made if one and one.fd < 0 else old for one, old in zip(streams, before, strict=True)]
            self._root_end = [status, printed, [not self._holds_input(relay), *closed[:2]]]
        in_use = relay.channels.open or any(one and one.fd >= 0 for one in streams[:2])
        if self.of_adopted and self._root_end is None and not in_use:
            self._root_end = [status, [one.made if one else 0 for one in streams]]
        return self._root_end

    def _has_delivered(self, relay: Relay) -> bool:
        """Return whether the caller has what the first process wrote to further descriptors, or has had time for it."""
        pending = any(isinstance(one, OutputChannel) and one.kept for one in relay.channels.all())
        return (relay.redirections.settled() and not pending) or time.monotonic() > self._first_at + _GRACE_S

    def _holds_input(self, relay: Relay) -> bool:
        if self._reads_input and (now := time.monotonic()) >= self._input_due:
            pipe = f"pipe:[{relay.inodes[0]}]"
            self._reads_input = any(link == pipe for _, _, link in procfs.descriptors(pod_processes.pids()))
            self._input_due = now + LOOK_MS / 1000
        return self._reads_input

    def tell_all(self, number: int) -> None:
        """Note that every process of the job gets this signal, whatever its process group."""
        if number in _ENDING and self._told != _SIGTERM:
            self._told, self._told_at = number, time.monotonic()

    def save(self) -> dict[str, Any]:
        """Return the entries for relay.img."""
        told_ms = int((time.monotonic() - self._told_at) * 1000) if self.told else 0
        first = [self._first, self._failure] if self.has_heir else []
        return {"is_task": self.awaits, "is_adopted": self.of_adopted, "told": [self.told, told_ms], "first": first}

    def load(self, saved: dict[str, Any]) -> None:
        """Continue from relay.img; raises ValueError if it is damaged."""
        facts = SavedFacts.of(saved)
        self.awaits, self.of_adopted = facts.is_task, facts.is_adopted
        self._is_worker = "worker" in saved
        is_plain_part = bool(family.saved_state(saved)) and not saved.get("worker", {}).get("trapped")
        self.awaits |= is_plain_part and not self.of_adopted
        number, age_ms = facts.told
        self._told, self._told_at = number * (number in _ENDING), time.monotonic() - age_ms / 1000
        first = [status & 0xFFFF for status in facts.first]
        self.has_heir, self._first_at = bool(first), time.monotonic() - _GRACE_S if first else 0.0
        self._first, self._failure = first or (0, 0)

    def signalled(self, number: int) -> None:
        """Note that the whole job gets this signal.  A job whose background it cuts short is not done."""
        if self.awaits and self.root_status is not None and number in _ENDING:
            self.root_status, self._until = number, time.monotonic() + _GRACE_S
        elif self.has_heir and number == _SIGKILL:
            self._failure = number

    def ended(self, status: int) -> None:
        """Note the end of an orphan or an heir.  In the first moment, its job may have killed it on purpose."""
        counts = self._first_at and (self.told or time.monotonic() >= self._first_at + _GRACE_S)
        if self.awaits and counts and os.WIFSIGNALED(status) and os.WTERMSIG(status) != _SIGPIPE:
            self._failure = status


def _ignores(task: pod_processes.Task, number: int) -> bool:
    return bool(task.field(_IGNORED) >> number - 1 & 1)


def hang_up_orphans(found: list[pod_processes.Task], root: int, pty: Pty | None) -> None:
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
            os.killpg(group, pod_processes.SIGCONT)


def _names(found: list[pod_processes.Task], deputies: dict[int, str] | None = None) -> str:
    shown = ((deputies or {}).get(one.pid) or one.name for one in found)
    names = sorted({os.fsencode(name).decode("utf-8", "replace") for name in shown})
    return ", ".join(names[:_MOST_NAMES]) + " and more" * (len(names) > _MOST_NAMES)
