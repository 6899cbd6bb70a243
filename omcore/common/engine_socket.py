"""Where a front end finds its engine, and whether one is about to answer there.

Commands that are polled import this without the rest of omview, so it needs only modules that Python has loaded anyway.
"""

from __future__ import annotations

import os

try:  # avoids hashlib, which loads OpenSSL: a tenth of a command's startup time
    from _blake2 import blake2b as blake2b
except ImportError:
    from hashlib import blake2b as blake2b

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

NAME, SYSTEM_RUNTIME = "engine.sock", "/run/omview"
DEPUTIES = "deputies.sock"
"""The longest name of a socket in the runtime directory."""
RUNTIME_NOTE = "runtime-at"
"""In the state directory: a link to the runtime directory, for callers that lack the engine's XDG_RUNTIME_DIR."""
IN_JOB = "/run/omview-engine"
"""In each pod: the socket that leads to the engine of the job's home."""
EXPECTED = "expected"
"""In the runtime directory: a file that is locked by each process which is an engine, or is going to start one."""
MACHINE_ID = "/etc/machine-id"
PATIENCE_S, AGAIN_S = 60.0, 0.05
"""How long a front end waits for an engine that is expected, and how often it tries meanwhile."""


def sockets() -> tuple[str, ...]:
    """Return the control sockets to try, in order.  Outside of a job, check who serves them."""
    if inside_job():
        return (IN_JOB,)
    return f"{runtime_of(os.environ, os.geteuid())}/{NAME}", f"{SYSTEM_RUNTIME}/{NAME}"


def inside_job() -> bool:
    """Return whether this process is in a pod; detected by the shim's /run mount."""
    try:
        with open("/proc/self/mounts", "rb") as mounts:
            return b"\nomview-run /run " in mounts.read()
    except OSError:
        return False


def is_expected(socket: str) -> bool:
    """Return whether an engine is starting or restarting behind a socket that does not answer."""
    if socket == IN_JOB:
        return True
    try:
        fd = os.open(f"{os.path.dirname(socket)}/{EXPECTED}", os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return False
    try:
        os.lockf(fd, os.F_TEST, 0)
    except OSError as error:
        return isinstance(error, PermissionError | BlockingIOError)
    finally:
        os.close(fd)
    return False


def expect(runtime: os.PathLike[str] | str) -> None:
    """Make front ends wait for an engine in this runtime directory, for as long as this process lives."""
    try:
        fd = os.open(f"{runtime}/{EXPECTED}", os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
        os.fchmod(fd, 0o644)
        os.lseek(fd, os.getpid(), os.SEEK_SET)  # a byte of its own
        os.lockf(fd, os.F_TLOCK, 1)
    except OSError:
        return  # they then fail at once


def runtime_of(env: Mapping[str, str], uid: int) -> str:
    """Return the runtime directory of a user's own engine."""
    given = env.get("XDG_RUNTIME_DIR", "")
    if os.path.isabs(given):
        return os.path.join(given, "omview")
    if uid == 0:
        return SYSTEM_RUNTIME
    state, home = env.get("XDG_STATE_HOME", ""), env.get("HOME", "")
    if not os.path.isabs(state):
        state = os.path.join(home if os.path.isabs(home) else os.path.expanduser("~"), ".local/state")
    state = os.path.join(state, "omview", host_tag())
    if noted := _noted_runtime(state, uid):
        return noted
    return f"/run/user/{uid}/omview" if os.path.isdir(f"/run/user/{uid}") else os.path.join(state, "run")


def _noted_runtime(state: str, uid: int) -> str:
    try:
        place = os.readlink(os.path.join(state, RUNTIME_NOTE))
        return place if os.lstat(place).st_uid == uid else ""  # after a reboot, another user may have taken the name
    except OSError:
        return ""


def host_id(machine_id: os.PathLike[str] | str = MACHINE_ID) -> str:
    """Return this machine's ID, or else its name."""
    try:
        with open(machine_id, encoding="utf-8") as file:
            return file.read().strip() or os.uname().nodename
    except OSError:
        return os.uname().nodename


def host_tag(machine_id: os.PathLike[str] | str = MACHINE_ID) -> str:
    """Return a short tag for this machine in a shared home directory; it does not reveal the machine ID."""
    return blake2b(host_id(machine_id).encode(), digest_size=5, person=b"omview-host").hexdigest()
