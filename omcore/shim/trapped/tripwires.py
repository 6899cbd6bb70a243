"""Makes a job on another node return home when it touches a name that its home's /dev/shm has.

The pod's /dev/shm is the node's memory, so that the job's own files there are fast.  No filter can trap the calls on
one directory alone.  So each of home's names is a mount of a file or directory whose every use the view notices.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from omcore.capture.temp_files.home_search import TRIPWIRES
from omcore.host.linux import seccomp, syscalls
from omcore.protocol.home_needs import HomeNeed
from omcore.shim.trapped import table
from omcore.shim.trapped.caller import Caller

_MEMORY = b"/dev/shm"
_NOT_NOTICED = dict.fromkeys((*table.CHANGING_NAMES, "rmdir"), seccomp.ALWAYS)


class Tripwires:
    """Those of one pod.  `names` are home's, each with whether it is a directory."""

    def __init__(self, names: Sequence[tuple[bytes, bool]]) -> None:
        self._names = names
        self._first = 2 * int.from_bytes(os.urandom(7)) + 2  # unlike those of any other pod
        self._laid: dict[int, bytes] = {}  # by the number that the view reports

    def lay(self) -> None:
        """Mount one on each name that the job has not brought along; raises OSError."""
        for index, (name, is_directory) in enumerate(self._names):
            path = os.path.join(_MEMORY, name)
            number = self._first + 2 * index + is_directory
            try:
                (os.mkdir if is_directory else os.mknod)(path, 0)
            except FileExistsError:
                continue
            syscalls.mount(f"{TRIPWIRES}/{number}", os.fsdecode(path), flags=syscalls.MS_BIND)
            self._laid[number] = name

    def rows(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap: the kernel refuses these on a mount point, and does not tell the view."""
        return _NOT_NOTICED if self._names else {}

    def in_the_way_of(self, caller: Caller, leaves_alone: Callable[[str], bool] | None) -> list[int]:
        """Return the numbers of those that a trapped call would remove, rename or link."""
        if caller.name not in _NOT_NOTICED or not self._laid:
            return []
        numbers = {os.path.join(_MEMORY, name): number for number, name in self._laid.items()}
        try:
            paths = {caller.path_at(place, leaves_alone, follows=False) for place in table.ON_PATHS[caller.name][1]}
        except OSError, ValueError:
            return []  # the kernel refuses such arguments too, and names the error
        return [numbers[path] for path in map(os.fsencode, paths) if path in numbers]

    def need_of(self, number: int) -> HomeNeed:
        """Return what a job needs that has touched one.  A worker can touch those of its job, and knows no name."""
        return HomeNeed("memory", self._laid.get(number, b""))

    def was_removed(self, number: int) -> bool:
        """Return whether one has been taken away since a thread touched it."""
        return 0 <= number - self._first < 2 * len(self._names) and number not in self._laid

    def remove(self, number: int) -> None:
        """Take one away, because home no longer has its name; raises OSError."""
        if name := self._laid.get(number):
            path = os.path.join(_MEMORY, name)
            syscalls.unmount(os.fsdecode(path))
            (os.rmdir if number % 2 else os.unlink)(path)
            del self._laid[number]

    def remove_all(self) -> None:
        """Take all away; raises OSError."""
        for number in list(self._laid):
            self.remove(number)
