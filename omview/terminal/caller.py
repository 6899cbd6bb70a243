"""What a program inherits from the shell that starts it: terminal, directory, environment, limits, signals.

`make_spec` puts all of it into the request that starts a job.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import struct
import termios

import msgspec

from omcore.errors import UsageError
from omcore.host.linux import procfs, thread_settings
from omcore.host.linux.raw_terminal import foreground
from omcore.host.linux.syscalls import SIGNALS_OF_LIBC
from omcore.types import RunSpec

LIMITS = range(16)
"""All resource limits of Linux; Python has names only for some."""
SHELLS = ("sh", "bash", "dash", "zsh", "ksh", "ksh93", "mksh", "ash", "busybox", "yash")
IGNORED_BY_PYTHON = (signal.SIGPIPE, signal.SIGXFSZ)


class Caller(msgspec.Struct):
    """Which of the descriptors 0, 1 and 2 are a terminal."""

    tty: tuple[int, ...] = msgspec.field(default_factory=lambda: tuple(fd for fd in (0, 1, 2) if os.isatty(fd)))

    @property
    def screen(self) -> int | None:
        """The first of stdout, stderr and stdin that is a terminal; None if none is."""
        return next((fd for fd in (1, 2, 0) if fd in self.tty), None)


def make_spec(command: tuple[str, ...], *, name: str, on: str, detach: bool, tty: bool) -> RunSpec:
    """Return the request that starts COMMAND with all that it would inherit from the caller.

    Call it before any signal handler is installed.  For descriptors above 2 see `descriptors.py`.
    """
    caller = Caller()
    screen = caller.screen
    rows, cols = window_size(screen) if screen is not None else (24, 80)
    try:
        cwd = os.getcwd()
    except FileNotFoundError as error:
        raise UsageError("The current directory no longer exists.", "cd to another one first.") from error
    fds = caller.tty if tty else ()
    if detach and fds:
        # Errors stay apart from the output, for `omview logs`.  But an interactive shell needs them on its terminal.
        fds = (0, 1, 2) if _is_prompt(command) else (0, 1)
    mask = os.umask(0)
    os.umask(mask)
    return RunSpec(
        command=command,
        cwd=cwd,
        env=_environment(),
        name=name,
        on=on,
        detach=detach,
        tty=fds,
        rows=rows,
        cols=cols,
        # In the background the terminal is set as the shell's line editor wants it, not the user.
        term=pack_termios(screen) if fds and screen is not None and foreground(screen) else b"",
        umask=mask,
        limits=tuple((what, *resource.getrlimit(what)) for what in LIMITS),
        ignored=_ignored(),
        blocked=tuple(sorted(map(int, signal.pthread_sigmask(signal.SIG_BLOCK, ())))),
        settings=_settings(),
    )


def _is_prompt(command: tuple[str, ...]) -> bool:
    """Return whether a command is a shell that takes its commands from the terminal."""
    if not command or os.path.basename(command[0]) not in (*SHELLS, "csh", "tcsh", "fish"):
        return False
    return all(word.startswith(("-", "+")) for word in command[1:])


def _environment() -> tuple[str, ...]:
    """Return the environment without the LC_CTYPE that Python sets where the locale is "C"."""
    found = dict(os.environ)
    if found.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        with contextlib.suppress(OSError):
            given = dict(item.partition("=")[::2] for item in os.fsdecode(procfs.read("self", "environ")).split("\0"))
            del found["LC_CTYPE"]
            found |= {name: value for name, value in given.items() if name == "LC_CTYPE"}
    return tuple(f"{name}={value}" for name, value in found.items())


def _ignored() -> tuple[int, ...]:
    """Return the signals that the caller ignores.

    Python ignores those in `IGNORED_BY_PYTHON` at startup and forgets their state.  A shell passes them on as it has
    them; other programs that ignore them, such as Python itself, reset them for their children.
    """
    found = {int(number) for number in signal.valid_signals() if signal.getsignal(number) is signal.SIG_IGN}
    found.difference_update(IGNORED_BY_PYTHON)
    own = int(procfs.status_or_empty("self").get("SigIgn", "0"), 16)
    found.update(number for number in SIGNALS_OF_LIBC if own >> (number - 1) & 1)
    if is_shell(os.getppid()):
        with contextlib.suppress(OSError):
            mask = int(procfs.status(os.getppid())["SigIgn"], 16)
            found.update(int(number) for number in IGNORED_BY_PYTHON if mask >> (number - 1) & 1)
    return tuple(sorted(found))


def is_shell(pid: int) -> bool:
    """Whether a process runs a Bourne-like shell."""
    try:
        return os.path.basename(os.readlink(f"/proc/{pid}/exe")).removesuffix(" (deleted)") in SHELLS
    except OSError:
        return False


def _settings() -> tuple[tuple[str, str], ...]:
    """Return the thread settings that a job inherits. CPU affinity is included only if restricted, as nodes differ."""
    found = thread_settings.usual()
    with contextlib.suppress(OSError):
        if os.sched_getaffinity(0) >= os.sched_getaffinity(1):
            del found[thread_settings.CPUS]
    return tuple(found.items())


def held_back_by(engine: int) -> str:
    """Return a warning if the user's engine (a PID) has a worse nice value, affinity or rlimits than we do, else ""."""
    lacks = []
    with contextlib.suppress(OSError):
        if engine <= 0 or os.stat(f"/proc/{engine}").st_uid != os.getuid():
            return ""
        nice = os.getpriority(os.PRIO_PROCESS, engine)
        if os.getuid() and nice > os.getpriority(os.PRIO_PROCESS, 0):
            lacks.append(f"nice {nice}")
        if not os.sched_getaffinity(0) <= os.sched_getaffinity(engine):
            lacks.append("fewer processors")
        for what in LIMITS if os.getuid() else ():
            if resource.getrlimit(what)[0] > resource.prlimit(engine, what)[1]:
                lacks.append("lower limits (ulimit)")
                break
    if not lacks:
        return ""
    return f"the engine was started with {' and '.join(lacks)}, and so is the job. To change it: omview serve --restart"


def window_size(fd: int) -> tuple[int, int]:
    """Return rows and columns of the terminal at `fd`; (24, 80) if it does not know."""
    try:
        rows, cols = termios.tcgetwinsize(fd)
    except OSError, termios.error:
        return 24, 80
    return (rows or 24), (cols or 80)


def pack_termios(fd: int) -> bytes:
    """Return the terminal settings in bytes for the job's terminal: four flag words, then the control characters."""
    try:
        iflag, oflag, cflag, lflag, _, _, chars = termios.tcgetattr(fd)
    except termios.error:
        return b""
    codes = bytes(char[0] if isinstance(char, bytes) else int(char) & 0xFF for char in chars)
    return struct.pack("4I", iflag, oflag, cflag, lflag) + codes


def fill_standard_fds() -> None:
    """Occupy descriptors 0, 1 and 2 if the caller closed them (`<&-`), so that no other file gets their number."""
    for fd in (0, 1, 2):
        try:
            os.fstat(fd)
        except OSError:
            # The lowest free descriptor is this one.  Reading from 0 and writing to 1 and 2 must fail.
            os.open(os.devnull, os.O_WRONLY if fd == 0 else os.O_RDONLY)
