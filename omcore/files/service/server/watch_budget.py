"""How much of the user's inotify all lanes together may take.  The user's other programs need some too."""

from __future__ import annotations

import contextlib
import threading

from omcore.host.linux import procfs, syscalls

_MOST_WATCHES, _MOST_INSTANCES = 400_000, 512


class WatchBudget:
    """Half of the user's watches and instances.  Any thread may use it."""

    def __init__(self) -> None:
        self.watches = threading.Semaphore(_limit("watches", _MOST_WATCHES) // 2)
        self._most_instances = _limit("instances", _MOST_INSTANCES) // 2
        self._instances, self._counting = 0, threading.Lock()

    def instance(self, in_use: bool) -> int:
        """Return a new instance of inotify, or -1.  Mounts that no job has entered share a quarter of them."""
        most = self._most_instances if in_use else self._most_instances // 4
        with self._counting, contextlib.suppress(OSError):
            if self._instances < most:
                inotify = syscalls.inotify()
                self._instances += 1
                return inotify
        return -1


def _limit(what: str, most: int) -> int:
    limits = [most]
    for path in (f"/proc/sys/fs/inotify/max_user_{what}", f"/proc/sys/user/max_inotify_{what}"):
        with contextlib.suppress(OSError, ValueError):
            limits.append(int(procfs.read_file(path)))
    return min(limits)
