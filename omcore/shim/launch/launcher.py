"""Starts a task with posix_spawn and `launcher.c`, which takes the same steps as `exec.py` does in its fork.

The launcher handles only success.  If any step fails, nothing of the task has run, and `exec.py` starts it in the usual
way.  So every error is found and worded in one place, and a node that cannot run the launcher only loses speed.
"""

from __future__ import annotations

import os
import resource

from omcore.host.linux.syscalls import SIGNALS_OF_LIBC
from omcore.host.linux.thread_settings import CPUS, DUMP, FILES, IO, PERSONALITY, SCHEDULER, Settings
from omcore.shim.inherited import first_process

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any

    from omcore.shim.namespaces import Hardening

_SIGNALS = range(1, 65)


def _read_code() -> bytes:
    try:
        with open(os.path.join(os.path.dirname(__file__), f"launcher-{os.uname().machine}"), "rb") as file:
            return file.read()
    except OSError:
        return b""


_CODE = _read_code()  # now, because a pod may not see omview's files


class Launcher:
    """Starts the tasks of one pod, which differ only in their commands and variables."""

    def __init__(self, hardening: Hardening) -> None:
        self._hardening = hardening
        self._steps: list[str] = []

    def start(self, run: dict[str, Any], path: str, stdio: dict[int, int]) -> int:
        """Execute `path` as this task, with these descriptors as 0 to 2.  Return its PID, or 0 if nothing has run."""
        opened: list[int] = []
        try:
            self._steps = self._steps or _steps(run, self._hardening)
            opened += os.pipe2(os.O_CLOEXEC)
            opened.append(os.memfd_create("omview-launcher"))
            ours, theirs, code = opened
            os.write(code, _CODE)
            os.set_inheritable(theirs, True)
            pid = os.posix_spawn(
                f"/proc/self/fd/{code}",
                ["omview-launcher", str(theirs), *self._steps, "x", path, *run["command"]],
                run["env"],
                file_actions=[(os.POSIX_SPAWN_DUP2, stdio[fd], fd) for fd in (0, 1, 2)],
                setpgroup=0,
            )
        except (OSError, ValueError, OverflowError):
            for fd in opened:
                os.close(fd)
            return 0
        os.close(code)
        os.close(theirs)
        failed = os.read(ours, 1)
        os.close(ours)
        if failed:
            os.waitpid(pid, 0)
        return 0 if failed else pid


def _steps(run: dict[str, Any], hardening: Hardening) -> list[str]:
    limits = [(resource.RLIMIT_CORE, *hardening.core), *run["limits"]]
    blocked = (number for number in run["blocked"] if number not in SIGNALS_OF_LIBC)
    steps: list[tuple[object, ...]] = [("l", *limit) for limit in limits if limit[0] != resource.RLIMIT_NOFILE]
    steps += _priorities(dict(run["settings"]))
    steps += ("d", run["cwd"]), ("u", run["umask"]), ("r",)
    if hardening.userns:
        steps.append(("g",))
    steps += [("l", *limit) for limit in limits if limit[0] == resource.RLIMIT_NOFILE]
    steps.append(("s", _signal_mask(run["ignored"]), _signal_mask(blocked)))
    return [str(word) for step in steps for word in step]


def _priorities(wanted: Settings) -> list[tuple[object, ...]]:
    """Return the steps that do what `first_process.take_settings` does.  Raises ValueError."""
    steps: list[tuple[object, ...]] = []
    if CPUS in wanted:
        here = os.sched_getaffinity(0)
        mask = sum(1 << cpu for cpu in set(map(int, wanted[CPUS].split(","))) & here or here)
        words = [mask >> shift & (1 << 64) - 1 for shift in range(0, mask.bit_length(), 64)]
        steps.append(("c", len(words), *words))
    if IO in wanted:
        steps.append(("i", int(wanted[IO])))
    if SCHEDULER in wanted:
        policy, priority, nice = map(int, wanted[SCHEDULER].split())
        steps.append(("n", policy, priority, nice))
    for name, value in first_process.to_write_to_proc(wanted).items():
        steps.append(("w", f"/proc/self/{FILES[name]}", f"0x{value}" if name == DUMP else value))
    if PERSONALITY in wanted:
        steps.append(("p", int(wanted[PERSONALITY], 16)))
    return steps


def _signal_mask(numbers: Iterable[int]) -> int:
    return sum(1 << number - 1 for number in set(numbers) if number in _SIGNALS)
