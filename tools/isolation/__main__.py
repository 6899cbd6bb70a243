"""`python -m tools.isolation [--online] COMMAND...` runs a command in new namespaces, and removes all that it leaves.

Four processes stand above the command.  Each passes signals down, and the exit status up.

    launcher    is what the caller sees, and may kill
    keeper      outlives a killed launcher, and deletes the temporary directories from outside of the mounts
    init        has PID 1; when it ends, the kernel kills whatever still runs
    leader      leads the session, as a login shell does.  Adoption refuses a process whose leader it cannot see,
                and if the command led the session, the first terminal that it opened would become its own

Root stays in the machine's user namespace.  Anybody else gets one in which they keep their own IDs, and the command
has no capabilities there.
"""

from __future__ import annotations

import os
import signal
import sys
import traceback
from collections.abc import Callable
from functools import partial
from typing import NoReturn

from omcore.common.writing import write_setting
from omcore.host.linux import syscalls
from omcore.users.namespace import enter_user_namespace
from tools.isolation import ISOLATED, mounts

_AWAITED = {signal.SIGCHLD, signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT}
_FAILED = 125  # as `env` and `timeout` report a failure of their own
_HINT = "the tests need root or user namespaces; `.venv/bin/omview doctor` says how to allow them"


def _launch(command: list[str], online: bool) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, _AWAITED)
    return _run_child(partial(_keep, command, online, os.getpid()))


def _keep(command: list[str], online: bool, launcher: int) -> int:
    os.setsid()  # a signal to the caller's process group must not end the tidying up
    if os.geteuid() != 0:
        enter_user_namespace(os.geteuid(), os.getegid())
    syscalls.signal_at_death_of_parent(signal.SIGTERM)
    if os.getppid() != launcher:
        return _FAILED
    with mounts.empty_directories() as directories:
        syscalls.unshare(syscalls.CLONE_NEWPID)
        return _run_child(partial(_be_init, command, online, directories, os.getpid()))


def _be_init(command: list[str], online: bool, directories: dict[str, str], keeper: int) -> int:
    syscalls.signal_at_death_of_parent(signal.SIGKILL)
    os.setsid()
    syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWIPC)
    mounts.replace_shared_places(directories)
    if not online:
        syscalls.unshare(syscalls.CLONE_NEWNET)
        syscalls.raise_loopback()
    # Tests name accounts and control groups after their PID, and those are the machine's.  So the command gets the
    # number that the keeper has outside, which no other run has.  The leader takes the one before.
    write_setting("/proc/sys/kernel", "ns_last_pid", str(keeper - 2))
    return _run_child(partial(_lead, command))


def _lead(command: list[str]) -> int:
    os.setsid()
    return _run_child(partial(_execute, command))


def _execute(command: list[str]) -> NoReturn:
    environment = {name: value for name, value in os.environ.items() if name not in mounts.OUTDATED_VARIABLES}
    environment[ISOLATED] = "1"
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _AWAITED)
    os.execvpe(command[0], command, environment)


def _run_child(work: Callable[[], int]) -> int:
    """Do `work` in a child, and return its exit status.  Meanwhile pass signals on to it, and reap orphans."""
    child = os.fork()
    if child == 0:
        os._exit(_status_of(work))
    while True:
        number = signal.sigwait(_AWAITED)
        if number != signal.SIGCHLD:
            os.kill(child, number)
        elif (status := _reap(child)) is not None:
            return status


def _status_of(work: Callable[[], int]) -> int:
    try:
        return work()
    except OSError as error:
        print(f"omview: the tests cannot be isolated: {error}\n  hint: {_HINT}", file=sys.stderr, flush=True)
    except BaseException:  # a child must never return into its parent's code
        traceback.print_exc()
    return _FAILED


def _reap(child: int) -> int | None:
    """Reap the children that have ended.  If `child` is among them, return its status as a shell reports it."""
    while True:
        pid, wait_status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return None
        if pid == child:
            code = os.waitstatus_to_exitcode(wait_status)
            return code if code >= 0 else 128 - code


def main(words: list[str]) -> int:
    """Run the command of a command line, and return its exit status."""
    online = words[:1] == ["--online"]
    command = words[1:] if online else words
    if not command:
        sys.exit("usage: python -m tools.isolation [--online] COMMAND...")
    return _launch(command, online)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
