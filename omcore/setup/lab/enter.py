"""Run a command in a host, as if it had been started there: same terminal, exact signals and exit status.

A PID namespace is joined by children only, so this process stays outside and acts as a proxy:
it forwards signals to the command, and stops or exits when the command does.

The command stays in its caller's control groups: a host's CPU share is for its engine and its jobs, and a user
who looks at a host, or types into a job there, is not slowed down with it.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress

from omcore.errors import LabError
from omcore.host.linux import syscalls
from omcore.host.linux.procfs import start_of
from omcore.setup.lab import variety
from omcore.setup.lab.cluster_plan import host_environment
from omcore.setup.lab.host import go_to
from omcore.setup.lab.manage import status
from omcore.setup.lab.plumbing import leave
from omcore.setup.lab.record import HostStatus, LabStatus

_KINDS = (
    ("net", syscalls.CLONE_NEWNET),
    ("uts", syscalls.CLONE_NEWUTS),
    ("ipc", syscalls.CLONE_NEWIPC),
    ("pid", syscalls.CLONE_NEWPID),
    ("time", syscalls.CLONE_NEWTIME),
    ("mnt", syscalls.CLONE_NEWNS),
)
_PASSED_ON = {
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGWINCH,
    signal.SIGTSTP,
    signal.SIGCONT,
}
_NOT_FOUND = 127
_NOT_EXECUTABLE = 126


def enter(name: str, node: str, command: Sequence[str]) -> int:
    """Run `command` in host `node` (name or number) of lab `name`; return its exit code, or minus its signal.

    Changes the namespaces of the calling process for good: call it in a process that has nothing else to do.
    Raises LabError for an unknown lab or host, and where the command cannot be started.
    """
    lab = status(name)
    host = lab.host(node)
    cwd, env = _cwd(), host_environment(os.environ, host.name)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _PASSED_ON | {signal.SIGCHLD})
    terminal = _own_terminal()
    _join(lab, host)
    child = os.fork()
    if child == 0:
        code = _NOT_FOUND
        try:
            if terminal is not None:
                os.setpgid(0, 0)
                _to_foreground(terminal, os.getpgrp())
            go_to(cwd, env)
            for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, others must not
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            os.execvpe(command[0], list(command), env)
        except OSError as error:
            code = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
            print(f"omview lab exec: {command[0]}: {error.strerror}", file=sys.stderr, flush=True)
            os._exit(code)
        finally:
            leave(code)
    try:
        return _supervise(child, terminal)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _join(lab: LabStatus, host: HostStatus) -> None:
    """Enter all namespaces of a host; the PID namespace counts for our children."""
    ns_fds: list[tuple[int, int]] = []
    try:
        if lab.rootless:
            ns_fds.append((os.open(f"/proc/{lab.holder}/ns/user", os.O_RDONLY), syscalls.CLONE_NEWUSER))
        for kind, flag in _KINDS:
            ns_fds.append((os.open(f"/proc/{host.pid}/ns/{kind}", os.O_RDONLY), flag))
        if lab.rootless:
            ns_fds.append((os.open(f"/proc/{host.pid}/ns/user", os.O_RDONLY), syscalls.CLONE_NEWUSER))
        if not host.pid or start_of(host.pid) != host.started:
            raise LabError(f"{host.name} is gone", f"omview lab down --name {lab.name}, and up again")
        for fd, flag in ns_fds:
            syscalls.enter_namespace(fd, flag)
    except OSError as error:
        raise LabError(
            f"{host.name} cannot be entered: {error.strerror}", "run this as the user who started the lab"
        ) from error
    finally:
        for fd, _ in ns_fds:
            os.close(fd)
    if lab.varied:
        variety.vary_process(host.number)


def _supervise(child: int, terminal: int | None) -> int:
    """Wait for the command, forwarding signals, and stopping and continuing along with it."""
    ours = os.getpgrp()
    heard = _PASSED_ON | {signal.SIGCHLD}
    while True:
        pid, state = os.waitpid(child, os.WNOHANG | os.WUNTRACED)
        if pid and os.WIFSTOPPED(state):
            _stop_too(child, os.WSTOPSIG(state), terminal)
        elif pid:
            if terminal is not None:
                _to_foreground(terminal, ours)
            return os.waitstatus_to_exitcode(state)
        got = signal.sigwaitinfo(heard)
        # from the kernel (code > 0): the terminal has told the command already, it is in the foreground too
        hangup = got.si_signo == signal.SIGHUP and os.getsid(0) == os.getpid()  # only the session's leader is told
        if got.si_signo != signal.SIGCHLD and (got.si_code <= 0 or hangup):
            with suppress(ProcessLookupError):
                os.kill(child, got.si_signo)


def _stop_too(child: int, number: int, terminal: int | None) -> None:
    """Follow the command's stop (^Z): take back the terminal, stop, and continue the command when resumed."""
    ours = os.getpgrp()
    if terminal is not None:
        _to_foreground(terminal, ours)
    before = signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os.kill(os.getpid(), number)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    # here we are awake again, by `fg` or `bg` of the shell
    with suppress(ProcessLookupError, OSError):
        if terminal is not None:
            if os.tcgetpgrp(terminal) == ours:
                _to_foreground(terminal, child)
            os.killpg(child, signal.SIGCONT)
        else:
            os.kill(child, signal.SIGCONT)


def _own_terminal() -> int | None:
    """Return the terminal if the command is its only user; the command then gets its own process group.

    Shells need that, because they do not see our process group from inside.  In a pipeline (`... | less`) the
    others in our group must keep the terminal, so the command stays in the group.
    """
    try:
        alone = os.isatty(0) and os.isatty(1) and os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return None
    return 0 if alone else None


def _to_foreground(terminal: int, group: int) -> None:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})  # or we are stopped for it
    with suppress(OSError):
        os.tcsetpgrp(terminal, group)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _cwd() -> str:
    with suppress(OSError):
        return os.getcwd()
    return "/"
