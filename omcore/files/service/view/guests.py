"""The copies of jobs that use a view, and which of them a thread belongs to."""

from __future__ import annotations

import errno
import os
import signal
import time
from collections.abc import Callable

from omcore.files.service.view.loop import Loop
from omcore.files.service.wire import SAME_BYTES, Key, failure
from omcore.host.linux import procfs, syscalls
from omcore.shim.view_calls import NOTICE, NOTICE_MARK

_REMEMBER_S = 1.0  # no thread's number is used again so soon
_MOST_CREATED = 10_000
_SIGNALED = 0x400  # PF_SIGNALED


class Guest:
    """The work under one grant."""

    def __init__(self, grant: str) -> None:
        self.grant = grant
        self.lost = ""
        self.pods, self.abandoned, self.used = 0, False, time.monotonic()
        self.attached = self.unused = False  # see `first_use.py`
        self.last_restored = 0  # its handles up to this number were opened by its restore
        self.unsafe: dict[int, int] = {}  # by volume, its last change that a power cut at home could undo
        self.erased: set[bytes] | None = set()  # at the top of home's /tmp, by reboots; None: any name may be
        self.may_map = False  # it has asked to map a file for writing, or has come with one that is open for that
        self.wanted_keys = ""  # the path of those that it has asked for last
        self.mounted_files: set[int] = set()  # the IDs of its mounts from `MountFile`
        self.awaited_files: list[float] = []  # when it has asked for each that it has not got yet
        self.created: dict[tuple[str, int], Key] = {}  # its latest new files, by the device and inode that it sees

    def note_created(self, device: str, inode: int, key: Key) -> None:
        """Remember a file that the job has created."""
        self.created[device, inode] = key
        if len(self.created) > _MOST_CREATED:
            del self.created[next(iter(self.created))]

    def lose(self, reason: str) -> None:
        """Let nothing of this job continue."""
        self.lost = self.lost or reason

    def fail_late(self, what: str, number: int | None) -> None:
        """Lose the job, which takes a write for done that has failed."""
        if number == SAME_BYTES:
            self.lose(f"it has changed the same bytes of the mapped file {what} as a program on another machine")
        self.lose(f"{what} could not be written at home: {os.strerror(number or errno.EIO)}")


class Guests:
    """All guests.  A pod is its first process with its descendants, which /proc shows without any privilege."""

    pod_ended: Callable[[int], None]

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self.by_grant: dict[str, Guest] = {}
        self.any_erased = False
        self._pods: dict[int, Guest] = {}
        self.restoring: set[int] = set()  # the pods in which no program runs yet
        self._threads: dict[int, int] = {}  # the pod of each, or 0
        self._forget_at = 0.0

    def find(self, grant: str) -> Guest:
        """Return the guest of a grant that was admitted."""
        if grant not in self.by_grant:
            raise ConnectionResetError(errno.ECONNRESET, "the file service on this node has ended")
        return self.by_grant[grant]

    def has_pods(self) -> bool:
        """From any thread: return whether a job is using the view."""
        return bool(self._pods)

    def attach(self, guest: Guest, pid: int) -> None:
        """Count a process and its descendants as a guest's, until it ends."""
        process = os.pidfd_open(pid)
        self._pods[pid] = guest
        self._threads.clear()
        guest.pods += 1

        def ended() -> None:
            self._loop.unwatch(process)
            os.close(process)
            self._pods.pop(pid, None)
            self.restoring.discard(pid)
            guest.pods, guest.used = guest.pods - 1, time.monotonic()
            self.pod_ended(pid)

        self._loop.watch(process, ended)

    def of(self, thread: int) -> Guest | None:
        """Return the guest to which a thread belongs."""
        return self._pods.get(self._pod_of(thread))

    def is_restore(self, thread: int) -> bool:
        """Return whether a thread only opens again what its job has had open."""
        return bool(self.restoring) and self._pod_of(thread) in self.restoring

    def stop_for_shim(self, thread: int, subject: int = 0) -> bool:
        """Stop a thread for its shim as it leaves its call, if the shim serves its trapped calls and it has a job."""
        status, pod = procfs.status_or_empty(thread), self._pod_of(thread)
        if not pod or pod in self.restoring or (status.get("TracerPid"), status.get("Seccomp")) != (str(pod), "2"):
            return False
        syscalls.queue_signal(int(status["Tgid"]), thread, NOTICE.pack(*NOTICE_MARK, subject))
        return True

    def _pod_of(self, thread: int) -> int:
        if (now := time.monotonic()) > self._forget_at:
            self._threads, self._forget_at = {}, now + _REMEMBER_S
        if thread not in self._threads:
            pid, pod = thread, 0
            while pid and pod not in self._pods and (status := procfs.status_or_empty(pid)):
                pod, pid = int(status["Tgid"]), int(status["PPid"])
            self._threads[thread] = pod if pod in self._pods else 0
        return self._threads[thread]

    def acting(self, thread: int) -> Guest:
        """Return the guest for which a thread changes files.  Nobody else may."""
        if (guest := self.of(thread)) is None:
            raise failure(errno.EROFS)
        return guest


def is_killed(thread: int) -> bool:
    """Return whether a thread is to die of a signal, which it cannot while its request is unanswered."""
    try:
        status = procfs.status(thread)
        pending = int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)
        return bool(pending & 1 << signal.SIGKILL - 1 or procfs.stat(thread).flags & _SIGNALED)
    except OSError, KeyError, ValueError:
        return False
