"""Starting programs from the pod's PID 1: the job's root, exactly as its caller wanted it, and criu."""

from __future__ import annotations

import fcntl
import os
import resource
from collections.abc import Callable

from msgspec.structs import replace

from omcore.capture import task_line
from omcore.host.linux import ptrace, syscalls
from omcore.host.linux.kernel import rseq
from omcore.protocol.frames import IMAGES_FD, JOB_FDS, TTY_FD
from omcore.shim.inherited import first_process
from omcore.shim.namespaces import Hardening
from omcore.shim.protocol import JobStart
from omcore.shim.starting import vfork
from omcore.shim.starting.steps import OPTIONAL, StartStep, StartSteps, likely_path, paths_of
from omcore.shim.stdio import Relay
from omcore.shim.trapped import call_filter
from omcore.shim.trapped.notifying_trap import NotifyingTrap

CRIU_ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "XDG_RUNTIME_DIR": "/run",
    "HOME": "/",
    "LC_ALL": "C",
    "GNUTLS_NO_IMPLICIT_INIT": "1",  # saves a quarter of CRIU's start; its TLS is never used
}
_SIGTRAP, _SIGPIPE, _SIGSTOP, _SIGXFSZ = 5, 13, 19, 25
_TRACE_ME = StartStep("setup", "", [("ptrace", 0, 0, 0, 0)])
_TRACE_EXEC = 0x10
_ENOEXEC, _EINVAL = 8, 22


def prepared(run: JobStart) -> JobStart:
    """Return an engine's description of a job as `Starter` takes it.  After the fork, this work would cost more."""
    environment = dict(os.fsencode(item).partition(b"=")[::2] for item in run.env)
    environment.pop(b"", None)  # os.execve() refuses a variable without a name
    if not rseq.can_be_saved():
        rseq.switch_off(environment)
    return replace(run, environment=environment)


def without_line(run: JobStart) -> JobStart:
    """Return a prepared job, with the line of a task out of other users' sight."""
    if not run.batch:
        return run
    command, environment = task_line.hidden(list(run.command), run.environment)
    return replace(run, command=command, environment=environment)


class Starter:
    """Starts the job of a pod, or its tasks one after the other.  `run` describes the first."""

    def __init__(self, run: JobStart, hardening: Hardening) -> None:
        self._steps = StartSteps(run, hardening)
        # A child of a vfork has the shim's peak of memory as its own.  Only tasks gain enough to accept that.
        self._vfork = vfork.Vfork() if vfork.IS_POSSIBLE and (run.batch or run.task) else None

    def start(
        self,
        run: JobStart,
        relay: Relay,
        stopped: bool = False,
        trap: bytes = b"",
        notices: NotifyingTrap | None = None,
    ) -> tuple[int, int, str, str]:
        """Start the root; returns (pid, 0, "", "") or (0, errno, step, subject) with no process left behind.

        With `stopped`, the program is stopped by SIGSTOP before its first instruction.  It has the filter `trap`,
        or that of `notices`.
        """
        for one in run.descriptors:
            if one.kind in ("in", "out") and one.number not in relay.redirections.named.fds:
                relay.channels.add(one.number, one.kind)
        try:
            first_process.write_script(run.descriptors)
        except OSError as error:
            return 0, error.errno or 0, "script", str(error.filename or "")
        steps = self._steps.of(run, relay)
        if notices is None:
            return self._take(steps, run, stopped, trap)
        with notices.first_step() as first:
            return self._take([first, *steps], run, stopped, trap)

    def _take(self, steps: list[StartStep], run: JobStart, stopped: bool, trap: bytes) -> tuple[int, int, str, str]:
        last = [StartStep("setup", "", [call_filter.call_that_sets(trap)])] if trap else []  # it may trap any other
        if self._vfork and not (stopped and _SIGTRAP in run.blocked):
            words, variables = [*map(os.fsencode, run.command)], [*map(b"=".join, run.environment.items())]
            path, taken = likely_path(run.command[0], run), [*steps, _TRACE_ME, *last] if stopped else steps
            if pid := self._vfork.start(taken, path, words, variables, run.blocked):
                if stopped:
                    _stop_at_trap(pid)
                return pid, 0, "", ""
        return _fork(run, [*steps, *last], stopped)


def _fork(run: JobStart, steps: list[StartStep], stopped: bool) -> tuple[int, int, str, str]:
    ours, theirs = os.pipe2(os.O_CLOEXEC)
    pid = os.fork()
    if pid == 0:
        os.close(ours)
        _become_job(run, steps, stopped, theirs)
    os.close(theirs)
    if stopped:
        _stop_after_exec(pid)
    with open(ours, "rb", buffering=0) as file:
        problem = file.read()
    if not problem:
        return pid, 0, "", ""
    os.waitpid(pid, 0)
    number, step_name, subject = problem.decode("utf-8", "surrogateescape").split("\0", 2)
    return 0, int(number), step_name, subject


def _stop_after_exec(pid: int) -> None:
    """Leave the child stopped after its exec().  Until then it is undumpable, so it uses PTRACE_TRACEME."""
    try:
        ptrace.stop_of(pid)
        ptrace.set_options(pid, _TRACE_EXEC)
        ptrace.go_on(pid)
        while ptrace.signalled(status := ptrace.stop_of(pid) or 0):
            ptrace.let_on(pid, status)
    except ptrace.SeizeError:
        return  # it has ended, and has written why
    os.kill(pid, _SIGSTOP)
    ptrace.let_go(pid)


def _stop_at_trap(pid: int) -> None:
    """Leave a child stopped that has executed its program under PTRACE_TRACEME, and so gets SIGTRAP first."""
    try:
        ptrace.stop_of(pid)
    except ptrace.SeizeError:
        return  # it was killed
    os.kill(pid, _SIGSTOP)
    ptrace.let_go(pid)


def _become_job(run: JobStart, steps: list[StartStep], stopped: bool, report: int) -> None:
    """Take the steps in this fork and execute the job, or write to `report` which step has failed."""
    step = StartStep("setup", "")
    try:
        if stopped:
            ptrace.trace_me()
            os.kill(os.getpid(), _SIGSTOP)
        report = first_process.apart(report, run.descriptors)
        for step in steps:
            if step.in_python:
                step.in_python(report)
            else:
                syscalls.make_calls(step.calls, optional=step.name == OPTIONAL)
        step = StartStep("exec", run.command[0])
        syscalls.block_signals(run.blocked)
        _exec(list(run.command), run.environment)
    except OSError as error:
        os.write(report, f"{error.errno}\0{step.name}\0{step.subject}".encode("utf-8", "surrogateescape"))
    finally:
        os._exit(127)


def _exec(command: list[str], environment: dict[bytes, bytes]) -> None:
    """Execute a command, searching the job's own PATH as a shell would; a script without #! is run by sh."""
    problem = FileNotFoundError(2, "not found")
    for path in paths_of(command[0], environment):
        try:
            os.execve(path, command, environment)
        except OSError as error:
            if error.errno == _ENOEXEC:
                os.execve("/bin/sh", ["sh", path, *command[1:]], environment)
            if not isinstance(error, (FileNotFoundError, NotADirectoryError)):
                problem = error  # type: ignore[assignment]  # any OSError will do
    raise problem


def start_criu(
    argv: list[str],
    images: int,
    relay: Relay | None,
    own_ipc: bool = False,
    more: dict[int, int] | None = None,
    first: Callable[[], None] | None = None,
) -> int:
    """Spawn criu with the image directory and the job's new pipes and pty at fixed descriptors; returns its PID.

    posix_spawn, not fork: no copy of this process's page tables inside the freeze. With `own_ipc` criu is in an IPC
    namespace of its own: it saves the System V objects of a job only where that job's namespace is not its own.
    `more`: further descriptors by the number they have in criu; they are closed here.  `first`: called in the new
    process before it becomes criu.
    """
    wanted = {IMAGES_FD: images, **(more or {})}
    if relay:
        wanted |= {JOB_FDS[fd]: end for fd, end in relay.job_fds.items()}
        if relay.pty:
            wanted[TTY_FD] = relay.pty.slave
        ends, words = relay.channels.for_criu()
        wanted |= ends
        argv = [*argv, *words]
    null = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
    moved = {target: fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 64) for target, fd in wanted.items()}
    actions: list[tuple[int, int, int]] = [(os.POSIX_SPAWN_DUP2, null, number) for number in (0, 1, 2)]
    actions += [(os.POSIX_SPAWN_DUP2, fd, target) for target, fd in moved.items()]
    files = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        # Criu needs room above the job's highest descriptor, and as an ordinary user does not raise its soft limit.
        resource.setrlimit(resource.RLIMIT_NOFILE, (files[1], files[1]))
        if not own_ipc and not first:
            try:
                return os.posix_spawn(
                    argv[0],
                    argv,
                    CRIU_ENVIRONMENT,
                    file_actions=actions,
                    setsigmask=(),
                    setsigdef=(_SIGPIPE, _SIGXFSZ),
                )
            except OSError as error:
                if error.errno != _EINVAL:  # kernels before 6.2 want a fork into another time namespace
                    raise
        return _fork_criu(argv, [(fd, target) for target, fd in moved.items()], null, own_ipc, first)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, files)
        for fd in (null, *moved.values(), *(more or {}).values()):
            os.close(fd)


def _fork_criu(
    argv: list[str], moved: list[tuple[int, int]], null: int, own_ipc: bool, first: Callable[[], None] | None
) -> int:
    """Start criu by fork and exec, which lets it leave our IPC namespace first; returns its PID.

    Like posix_spawn, it returns only after the exec.  Until then the child is undumpable, and cannot be traced.
    """
    ours, low = os.pipe2(os.O_CLOEXEC)
    theirs = fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, 1 + max(target for _, target in moved))
    os.close(low)
    with open(ours, "rb", buffering=0) as until_exec:
        try:
            pid = os.fork()
            if pid == 0:
                _become_criu(argv, moved, null, own_ipc, first)
        finally:
            os.close(theirs)
        until_exec.read()
    return pid


def _become_criu(
    argv: list[str], moved: list[tuple[int, int]], null: int, own_ipc: bool, first: Callable[[], None] | None
) -> None:
    try:
        if own_ipc:
            syscalls.unshare(syscalls.CLONE_NEWIPC)
        if first:
            first()
        for number in (0, 1, 2):
            os.dup2(null, number)
        for fd, target in moved:
            os.dup2(fd, target)
        syscalls.reset_signals()
        os.execve(argv[0], argv, CRIU_ENVIRONMENT)
    finally:
        os._exit(127)
