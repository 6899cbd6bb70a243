"""Starts, queries and stops a lab, for the command line and the tests."""

from __future__ import annotations

import contextlib
import json
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

import omcore
from omcore.common import remedies
from omcore.errors import LabError
from omcore.setup.lab import namespaces as ns
from omcore.setup.lab import own_disks, record
from omcore.setup.lab.cluster_plan import (
    COVERED,
    ENGINE_LOG,
    MAX_HOSTS,
    LabPlan,
    check_settings,
    engine_socket,
    host_environment,
)
from omcore.setup.lab.plumbing import PROCESS_NAME, name_of
from omcore.setup.lab.record import DEFAULT_NAME, LabStatus
from omcore.types import replace

_UP_SECONDS = 60.0
_DOWN_SECONDS = 10.0
_GRACE_SECONDS = 10.0  # for the keeper: killing and removing takes well under one, even on a busy machine
_STEP_S = 0.02
_KEEPER_LOG = "keeper.log"
_SBIN = ("/usr/local/sbin", "/usr/sbin", "/sbin")  # an ordinary user's PATH often lacks them


def up(
    name: str = DEFAULT_NAME,
    n: int = 3,
    cpu: float | None = None,
    engine_command: Sequence[str] | None = None,
    memory_bytes: int | None = None,
    say: Callable[[str], None] = lambda _line: None,
    settings: Sequence[str] = (),
    cached: str = "",
    varied: bool = False,
    own: Sequence[str] = (),
) -> LabStatus:
    """Make a lab of `n` hosts (1..100), each limited to `cpu` cores and `memory_bytes` where cgroups allow.

    `settings` are more lines for each host's config.toml.  `engine_command` takes the place of `omview serve` (the
    hosts then get neither keys nor settings).  Returns when all engines run, and the real ones answer.  Raises
    LabError, ConfigError, and KeyboardInterrupt after ^C; nothing is left in any case.

    Each host sees the directory `cached` through a cache of its own, as an NFS client would, and with a device
    number of its own.  `varied` hosts differ in groups, hard limits, umask and time zone.  Each host has an empty
    disk of its own at each of the directories `own`.
    """
    plan = replace(_plan(name, n, cpu, tuple(engine_command or ()), memory_bytes), settings=tuple(settings))
    plan = replace(plan, cached=_cacheable(cached), varied=varied)
    if own:
        plan = replace(plan, own=own_disks.checked(own, plan), store=own_disks.new_store(name))
    check_settings(plan)
    directory, lock = record.claim(name)
    with contextlib.ExitStack() as undo:  # cleans up if the start fails
        undo.callback(_stop, directory)
        with contextlib.ExitStack() as claimed:
            claimed.callback(os.close, lock)  # once there is a keeper its copy counts
            control, log = _start_keeper(directory, lock)
        with control, open(log, "rb"):
            say(f"making {n} hosts")
            _order(control, replace(plan, directory=str(directory)), log)
            if not plan.engine_command:
                say("waiting for the engines")
                _wait_for_engines(directory, plan)
        undo.pop_all()
    return status(name)


def status(name: str = DEFAULT_NAME) -> LabStatus:
    """Return the current status of a lab.  Raises LabError if there is none of this name."""
    directory = record.lab_directory(name)
    found = record.read(directory) if record.is_alive(directory) else None
    if found is None:
        option = "" if name == DEFAULT_NAME else f" --name {name}"
        others = [f"--name {one}" for one in record.all_labs() if record.is_alive(record.lab_directory(one))]
        running = f"; or one that runs: {', '.join(others)}" if others else ""
        raise LabError(f"there is no lab {name}", f"omview lab up{option}{running}")
    return found


def down(name: str = DEFAULT_NAME) -> bool:
    """Stop a lab and everything in it; return False if none was running (a dead one is cleaned up)."""
    directory = record.lab_directory(name)
    if not record.is_alive(directory):
        return False
    _stop(directory)
    return True


def _plan(name: str, n: int, cpu: float | None, engine_command: tuple[str, ...], memory_bytes: int | None) -> LabPlan:
    """Validate the options and return a lab's plan, with what hosts inherit from us but no directory yet."""
    if not 1 <= n <= MAX_HOSTS:
        raise LabError(f"a lab of {n} hosts cannot be made", f"1 to {MAX_HOSTS}")
    if cpu is not None and not 0.05 <= cpu <= 1024:
        raise LabError(f"{cpu:g} cores for each host is not possible", "0.05 or more, e.g. 0.5")
    if memory_bytes is not None and memory_bytes < 64 * 2**20:
        raise LabError("an engine needs more memory than that", "64 MiB or more for each host")
    path = os.pathsep.join((os.environ.get("PATH", os.defpath), *_SBIN))
    program = shutil.which("ip", path=path)
    if program is None:
        raise LabError("the lab needs the program `ip`", remedies.install("iproute2"))
    try:
        cwd = os.getcwd()
    except FileNotFoundError:
        cwd = "/"
    return LabPlan(
        name=name,
        directory="",
        hosts=n,
        engine_command=engine_command,
        environ=dict(os.environ),
        cwd=cwd,
        uid=os.geteuid(),
        gid=os.getegid(),
        rootless=not ns.may_administer(),
        ip=program,
        cpu=cpu,
        memory_bytes=memory_bytes,
    )


def _cacheable(directory: str) -> str:
    if not directory:
        return ""
    path = Path(os.path.realpath(directory))
    if not os.path.isdir(path):
        raise LabError(f"{directory} is not a directory", f"mkdir -p {shlex.quote(directory)}")
    if any(Path(own).is_relative_to(path) for own in (*COVERED, "/proc", "/sys")):
        raise LabError(f"{directory} cannot be cached: hosts do not share all of it", "name a directory in your home")
    return str(path)


def _start_keeper(directory: Path, lock: int) -> tuple[socket.socket, int]:
    """Start the lab's supervisor (keeper) in a new session; return our end of its control socket, and its log."""
    ours, theirs = socket.socketpair()
    log = os.open(directory / _KEEPER_LOG, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    code = Path(omcore.__file__).parents[1]
    with theirs:
        subprocess.run(
            [sys.executable, "-m", "omcore.setup.lab.keeper", str(theirs.fileno()), str(lock)],
            pass_fds=(theirs.fileno(), lock),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            cwd=code,  # so that -m finds us, installed or not
            check=False,
        )
    return ours, log


def _order(control: socket.socket, plan: LabPlan, log: int) -> None:
    """Send the lab's specification to its supervisor (keeper) and wait for the reply.  Raises LabError."""
    control.settimeout(_UP_SECONDS)
    try:
        control.sendall(json.dumps(msgspec.to_builtins(plan)).encode() + b"\n")
        with control.makefile("rb") as lines:
            line = lines.readline()
    except TimeoutError:
        raise LabError(f"the lab did not come up within {_UP_SECONDS:g} s", "is the machine very busy?") from None
    except ConnectionError:
        line = b""
    if not line:
        raise LabError(f"the lab's keeper failed: {_last_line(log)}", "this is a bug: please report it")
    message = json.loads(line)
    if message["kind"] == "error":
        raise LabError(message["text"], message.get("hint", ""))


def _wait_for_engines(directory: Path, plan: LabPlan) -> None:
    """Wait until each engine's control socket is there. Raises LabError with the last log line of one that ended."""
    deadline = time.monotonic() + _UP_SECONDS
    waiting = set(plan.numbers)
    while waiting:
        found = record.read(directory)
        for host in found.hosts if found else ():
            root = f"/proc/{host.pid}/root"
            if host.engine_exit is not None:
                words = _tail(Path(root + ENGINE_LOG))
                raise LabError(f"the engine of {host.name} ended with status {host.engine_exit}: {words}")
            if os.path.exists(root + engine_socket(host_environment(plan.environ, host.name))):
                waiting.discard(host.number)
        if found is None or time.monotonic() > deadline:
            silent = [host for host in found.hosts if host.number in waiting] if found else []
            said = "".join(f" ({one.name}: {_tail(Path(f'/proc/{one.pid}/root{ENGINE_LOG}'))})" for one in silent[:1])
            raise LabError(f"the engines of the lab do not answer{said}", "try again when the machine is less busy")
        time.sleep(_STEP_S)


def _stop(directory: Path) -> None:
    """Stop a lab: terminate its supervisor (keeper), else kill its PID 1.  Raises LabError if the lab survives."""
    found = record.read(directory)
    for pid, number in ((found.keeper, signal.SIGTERM), (found.holder, signal.SIGKILL)) if found else ():
        _end_process(pid, number)
        if record.wait_until_gone(directory, _GRACE_SECONDS):
            return
    if not record.wait_until_gone(directory, _DOWN_SECONDS):
        raise LabError(f"the lab did not shut down; its processes hold {directory}", "try again in a moment")


def _end_process(pid: int, number: signal.Signals) -> None:
    """Signal the lab's supervisor (keeper) or PID 1 (holder), and wait a while for it to exit."""
    try:
        fd = os.pidfd_open(pid)
    except OSError:  # gone, or never there: pid 0
        return
    try:
        if name_of(pid) == PROCESS_NAME:  # and not a later process with its number
            signal.pidfd_send_signal(fd, number)
            select.select([fd], [], [], _GRACE_SECONDS)
    except ProcessLookupError:
        pass
    finally:
        os.close(fd)


def _tail(path: Path) -> str:
    try:
        lines = path.read_text(errors="replace").strip().splitlines()
    except OSError:
        lines = []
    return lines[-1] if lines else "no error message"


def _last_line(log: int) -> str:
    os.lseek(log, 0, os.SEEK_SET)
    lines = os.read(log, 1 << 16).decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else "no error message"
