"""A host of the lab: an init that gives it a name, mounts, an address and an engine, and then only reaps."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import NoReturn

from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.host.linux import syscalls
from omcore.setup.lab import cached_view, own_disks, variety
from omcore.setup.lab import namespaces as ns
from omcore.setup.lab.cluster_plan import (
    COMMANDS,
    COVERED,
    ENGINE_LOG,
    HOST_ROOT,
    LabPlan,
    host_address,
    host_environment,
    host_name,
    kept_directories,
    write_settings,
)
from omcore.setup.lab.plumbing import ended_children, leave, report, run_ip
from omcore.users.namespace import enter_user_namespace

_MODES = {"/tmp": "mode=1777", "/run": "mode=0755", "/dev/shm": "mode=1777"}


def live(plan: LabPlan, number: int, channel: socket.socket, holder: socket.socket) -> NoReturn:
    """Run as a host's PID 1 until the lab ends.  `holder` is a socket to the lab's PID 1, `channel` to its parent."""
    try:
        holder.send(b"1")
        _close_all_but(channel.fileno(), holder.fileno())
        ns.name_process("omview-host", host_name(number))
        if holder.recv(2) == b"go":
            _set_up(plan, number)
            holder.close()
            if plan.rootless:
                # an ordinary user in the host too: the caps of the lab's user namespace end at the next exec
                enter_user_namespace(plan.uid, plan.gid)
            report(channel, kind="init", number=number)
            _reap(_start_engine(plan, number, channel), number, channel)
    except OmError as error:
        report(channel, kind="error", text=f"{host_name(number)}: {error.text}", hint=error.hint)
    except OSError as error:
        text = f"{host_name(number)}: {error.filename or 'the kernel'}: {error.strerror}"
        report(channel, kind="error", text=text)
    finally:
        leave(1)


def _set_up(plan: LabPlan, number: int) -> None:
    """Set up the name, mounts, network, state and settings of this host."""
    name = host_name(number)
    socket.sethostname(name)
    state = -1
    if not plan.engine_command:
        stage = os.path.join(plan.directory, "stage")
        state = os.open(os.path.join(stage, name), os.O_PATH | os.O_DIRECTORY)
        syscalls.unmount(stage)  # no host may see another's keys
    disks = own_disks.open_disks(plan, number)
    _mount(kept_directories(plan))
    own_disks.mount(disks)
    if plan.cached:
        cached_view.mount(plan.cached)
    run_ip(
        plan.ip,
        [
            "link set lo up",
            f"address add {host_address(number)}/24 dev eth0",
            "link set eth0 up",
        ],
    )
    env = host_environment(plan.environ, name)
    before = os.umask(0o077)
    for folder in ("", "state", "run", "config"):
        os.mkdir(os.path.join(HOST_ROOT, folder))
    os.mkdir(COMMANDS)
    os.symlink(os.path.join(os.path.dirname(sys.executable), "omview"), f"{COMMANDS}/omview")
    if state >= 0:
        target = find_paths(env).state
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copytree(f"/proc/self/fd/{state}", target)
        os.close(state)
        write_settings(plan, number, env)
    os.umask(before)
    if plan.varied:
        variety.vary_time_zone(number)
        variety.vary_process(number)


def _mount(kept: tuple[str, ...]) -> None:
    """Mount a private /proc, /tmp, /run and /dev/shm, leaving the `kept` directories below them visible."""
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    kept_fds = {path: os.open(path, os.O_PATH | os.O_DIRECTORY) for path in kept}
    for place in COVERED:
        if os.path.isdir(place):
            syscalls.mount(
                "tmpfs", os.path.realpath(place), "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, _MODES[place]
            )
    for path, fd in kept_fds.items():
        if not os.path.isdir(path) or not os.path.samestat(os.stat(path), os.fstat(fd)):
            os.makedirs(path, exist_ok=True)
            syscalls.mount(f"/proc/self/fd/{fd}", path, "none", syscalls.MS_BIND | syscalls.MS_REC)
        os.close(fd)


def _start_engine(plan: LabPlan, number: int, channel: socket.socket) -> int:
    """Start the engine, report it and return its PID.  Raises OSError if the command cannot be run."""
    env = host_environment(plan.environ, host_name(number))
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    done, failed = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(done)
        try:
            os.setsid()
            signal.pthread_sigmask(signal.SIG_SETMASK, set())
            for number_of_signal in (signal.SIGPIPE, signal.SIGXFSZ):
                signal.signal(number_of_signal, signal.SIG_DFL)
            _open_stdio()
            go_to(plan.cwd, env)
            report(channel, kind="engine", number=number)
            os.execvpe(plan.command[0], plan.command, env)
        except OSError as error:
            os.write(failed, (error.strerror or "failed").encode())
        finally:
            os._exit(127)
    os.close(failed)
    with os.fdopen(done, "rb") as pipe:
        reason = pipe.read().decode()
    if reason:
        raise OSError(0, reason, plan.command[0])
    report(channel, kind="running", number=number)
    return pid


def go_to(directory: str, env: Mapping[str, str]) -> None:
    """Change to `directory`; if the lab host does not have it, to $HOME, or else to /."""
    for place in (directory, env.get("HOME", ""), "/"):
        with suppress(OSError):
            os.chdir(place)
            return


def _open_stdio() -> None:
    """Redirect stdin to /dev/null and output to a log, both opened on the host's own mounts."""
    null = os.open("/dev/null", os.O_RDONLY)
    log = os.open(ENGINE_LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    os.dup2(null, 0)
    os.dup2(log, 1)
    os.dup2(log, 2)


def _reap(engine: int, number: int, channel: socket.socket) -> NoReturn:
    while True:
        for pid, code in ended_children().items():
            if pid == engine:
                report(channel, kind="engine-ended", number=number, status=code)
        signal.sigwait({signal.SIGCHLD})


def _close_all_but(*kept: int) -> None:
    """Close the descriptors inherited from the keeper and the holder, especially the lab's lock."""
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2 and int(name) not in kept:
            with suppress(OSError):
                os.close(int(name))
