"""What the caller has passed to this process, without the changes that Python makes at its start."""

from __future__ import annotations

import os
lazy import signal
lazy import subprocess
lazy import tempfile

from omcore.errors import OmError
lazy from omcore.host.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_LOGIN_S = 60
_PLACES = ("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME")


def environment() -> dict[str, str]:
    """Return the caller's variables.  `os.environ` has an LC_CTYPE of Python's own where the locale is "C"."""
    with open("/proc/self/environ", "rb") as file:
        return _parsed(file.read())


def hidden_places() -> dict[str, str]:
    """Return the XDG variables that a caller has removed for this call, as Toil does.  They lead to the engine."""
    if any(name in os.environ for name in _PLACES):
        return {}
    for ancestor in procfs.lineage(os.getppid()):
        try:
            env, uid = procfs.environment(ancestor.pid), os.stat(f"/proc/{ancestor.pid}").st_uid
        except OSError:
            break
        if (uid, env.get("HOME")) != (os.geteuid(), os.environ.get("HOME")):
            break
        if found := {name: env[name] for name in _PLACES if name in env}:
            return found
    return {}


def of_a_login(env: dict[str, str]) -> dict[str, str]:
    """Return the variables that the start-up files of the user's login shell set."""
    shell, mark = env.get("SHELL") or "/bin/sh", "OMVIEW_LOGIN"
    words = [f"-{os.path.basename(shell)}", "-c", f"echo {mark}; env -0"]
    fresh = {name: env[name] for name in ("HOME", "USER", "LOGNAME", "SHELL") if name in env} | {"PATH": os.defpath}
    with tempfile.TemporaryFile() as printed:  # an agent that those files start would keep a pipe open
        try:
            subprocess.run(
                words,
                executable=shell,
                env=fresh,
                stdin=subprocess.DEVNULL,
                stdout=printed,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                timeout=_LOGIN_S,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise OmError(f"Your login shell {shell} did not tell its variables.", "Use --export=ALL.") from error
        printed.seek(0)
        found = _parsed(printed.read().partition(f"{mark}\n".encode())[2])
    return {name: value for name, value in found.items() if name not in ("PWD", "OLDPWD", "SHLVL", "_")}


def _parsed(data: bytes) -> dict[str, str]:
    entries = (entry.partition("=") for entry in os.fsdecode(data).split("\0"))
    return {name: value for name, equals, value in entries if name and equals}


def become(command: list[str], env: dict[str, str]) -> NoReturn:
    """Replace this process with a program."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, env)
    except OSError as error:
        raise _not_started(command[0], error) from error


def become_task(command: list[str], env: dict[str, str], streams: tuple[int, int, int], cpus: set[int]) -> NoReturn:
    """Replace this process with a task of a step, in a process group of its own, and bound to `cpus` if any."""
    os.setpgid(0, 0)
    if cpus:
        os.sched_setaffinity(0, cpus)
    for number, fd in enumerate(streams):
        if fd != number:
            os.dup2(fd, number)
    become(command, env | {"SLURM_TASK_PID": str(os.getpid())})


def _not_started(program: str, error: OSError) -> OmError:
    """Return the error for a program that cannot be executed; Slurm exits with the error's number."""
    failure = OmError(f"execve(): {program}: {error.strerror}")
    failure.exit_code = error.errno or 1
    return failure
