"""Starts an engine in the foreground, in the background or inside the app, or finds the running one."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import math
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

from omcore.client import SocketClient, connect
from omcore.common import paths, startup
from omcore.common.engine_socket import expect, inside_job
from omcore.common.file_server import deferred
from omcore.common.patience import patience
from omcore.config import Config, load_config
from omcore.engine import supervisor
from omcore.errors import ConfigError, EngineUnreachable, OmError
from omcore.host.forking.client import standalone
from omcore.host.linux import procfs, systemd
from omcore.setup.local.linger import ALL_ENDS, linger
from omcore.types import replace

SHUTDOWN_S = 60.0  # on a standard machine
START_S, START_MOST_S = 60.0, 600.0
"""How long a starting engine may be idle before it answers, and how long it may take in total.  The latter allows for
missing bytecode, a slow disk and a slow machine."""
STOP_S = 60.0


def log_to(path: Path | None, level: str) -> None:
    """Send the engine's log to a file (or standard error), one line per event."""
    handler: logging.Handler
    if path is None:
        handler = logging.StreamHandler()
    else:
        from logging.handlers import RotatingFileHandler

        handler = RotatingFileHandler(path, maxBytes=5_000_000, backupCount=2)
        os.chmod(path, 0o600)
        handler.handle = deferred(handler.handle)  # type: ignore[method-assign, assignment]
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s %(message)s"))
    root = logging.getLogger("omcore")
    root.handlers[:] = [handler]
    root.setLevel(level.upper())


def places_of(system: bool) -> paths.Paths:
    """Return the paths of the system's or the user's engine; raises `ConfigError` if this user may not run it."""
    if not system:
        return paths.find_paths()
    if os.geteuid():
        raise ConfigError("Only root can run the engine for all users.", "sudo omview serve --system")
    return paths.system_paths()


def settings(name: str = "", listen: tuple[str, ...] = (), system: bool = False) -> tuple[paths.Paths, Config]:
    """Return paths and configuration, with command-line overrides, and create the private directories."""
    places = places_of(system)
    if inside_job():
        raise ConfigError(
            "A job cannot run an engine; it uses that of its home.", "Run this command outside of the job."
        )
    if not system and places.socket == paths.system_socket() and _answers(places.socket):
        # Root's own engine would take its directory away from the users.
        text = "The engine for all users already answers here, where root's own would."
        raise ConfigError(text, "Use it: `omview` connects automatically. Or set XDG_RUNTIME_DIR.")
    config = load_config(places.config)
    if name:
        config = replace(config, name=name)
    if listen:
        config = replace(config, listen=listen)
    paths.make_private(places.state)
    if system:
        paths.make_public(places.runtime, paths.RUNTIME_MODE)
    else:
        paths.make_private(places.runtime)
    return places, config


def _answers(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        return sock.connect_ex(str(path)) == 0


class _NodeLifecycle:
    """Runs a node, and restarts it in the same process, for example after it leaves a cluster."""

    def __init__(self, places: paths.Paths, config: Config, kind: str) -> None:
        self._new = (places, config, kind)
        self._alive = False
        self._over = False
        self.all_ends = False
        self.told = math.inf  # Unix time

    async def start(self) -> None:
        """Create and start a node."""
        from omcore.engine.node.node import Node

        self.node = Node(*self._new)
        await self.node.start()
        self._alive = True
        paths.note_runtime(self._new[0])

    async def run(self) -> None:
        """Run until the engine is stopped, restarting the node when it asks for that."""
        while True:
            await self.node.stopping.wait()
            if not self.node.restarting or self._over:
                return
            await self.close()
            await self.start()
            if self._over:  # stopped during the restart
                return

    def stop(self) -> None:
        """Ask the engine to stop, even during a restart."""
        self._over, self.told = True, min(self.told, time.time())
        self.node.stopping.set()

    def signalled(self) -> None:
        """Ask the engine to stop after a signal that may have reached its jobs too."""
        self.node.jobs.jobs.signalled = True
        self.stop()

    def leave(self) -> None:
        """Ask the engine to drain and stop, because all of this user's processes here are about to end."""
        self.all_ends = True
        self.stop()

    async def close(self) -> None:
        """Close the node if it is running."""
        if self._alive:
            self._alive = False
            await self.node.close()


async def _serve(places: paths.Paths, config: Config, kind: str) -> None:
    lifecycle = _NodeLifecycle(places, config, kind)
    token = os.environ.pop(supervisor.TOKEN, "")
    startup.loading()
    await lifecycle.start()
    supervisor.claim(places.runtime, token)
    startup.loaded()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):  # SIGHUP: the end of a login brings both
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup
            loop.add_signal_handler(number, lifecycle.signalled)
    loop.add_signal_handler(ALL_ENDS, lifecycle.leave)
    try:
        await lifecycle.run()
        supervisor.release(places.runtime)
        if lifecycle.all_ends:
            await lifecycle.node.drain.leave(await asyncio.to_thread(systemd.leaving_s, shutdown_s(places, config)))
            await lifecycle.node.drain.end_all()
        elif await asyncio.to_thread(all_ends, kind):
            await lifecycle.node.drain.end_all(lifecycle.told)
    finally:
        await lifecycle.close()


def shutdown_s(places: paths.Paths, config: Config) -> float:
    """Return how long jobs have to leave this machine when it shuts down."""
    from omcore.host.sensors.speed import known_speed

    return SHUTDOWN_S * patience(known_speed(places.state)) if config.shutdown_s == "auto" else config.shutdown_s


def all_ends(kind: str) -> bool:
    """Return whether the machine, or this user's systemd instance, is shutting down.  Blocking."""
    if not systemd.BOOTED.is_dir():
        return False
    if kind != "system" and "/user@" in Path("/proc/self/cgroup").read_text() and systemd.goes_down(user=True):
        return True
    return systemd.goes_down(user=False)


def serve(name: str = "", listen: tuple[str, ...] = (), daemon: bool = False, system: bool = False) -> str:
    """Run an engine until SIGTERM or ^C.  With `daemon`, start it in the background and return once it answers.

    `system` runs the system engine, as root.  Returns a message if an engine of another version answers.

    Raises `OmError` in the foreground; in the background `EngineUnreachable` with the end of its log.
    """
    if daemon:
        return asyncio.run(_start_background(name, listen, system)).other_version
    # The first `omview run` starts the engine, which must not inherit the signal settings of that caller.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    places, config = settings(name, listen, system)
    expect(places.runtime)
    log_to(None if sys.stderr.isatty() else places.engine_log, config.log_level)
    asyncio.run(_serve(places, config, "system" if system else "user"))
    return ""


def _spawn(
    places: paths.Paths, name: str, listen: tuple[str, ...], system: bool, before: tuple[str, ...]
) -> tuple[subprocess.Popen[bytes], int]:
    """Start `omview serve` under a supervisor in a new session; return that, and the offset at which the log begins."""
    words = [*before, *standalone("engine.supervisor")]
    words += [
        str(places.runtime),
        str(places.socket),
        sys.executable,
        "-c",
        "from omview.__main__ import main; main()",
        "serve",
    ]
    words += ["--system"] if system else []
    words += ["--name", name] if name else []
    for address in listen:
        words += ["--listen", address]
    with open(places.engine_log, "ab") as output:
        mark = output.tell()
        child = subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True, cwd="/"
        )
    return child, mark


async def _start_background(
    name: str = "", listen: tuple[str, ...] = (), system: bool = False, before: tuple[str, ...] | None = None
) -> SocketClient:
    places, _ = settings(name, listen, system)
    if before is None:
        before = () if system else (await asyncio.to_thread(linger)).words
    child, mark = _spawn(places, name, listen, system, before)
    last = time.monotonic() + START_MOST_S
    deadline, worked, again = 0.0, -1.0, True
    while (now := time.monotonic()) < last:
        if worked < (worked := _cpu_seconds(child.pid)):
            deadline = now + START_S
        elif now > deadline:
            break
        with contextlib.suppress(EngineUnreachable):
            return await connect(places.socket)
        if child.poll() is not None and not is_locked(places.state):
            if not again:
                break
            # It may have collided with another engine: either that answers now, or it has exited and ours can start.
            child, mark = _spawn(places, name, listen, system, before)
            again = False
        await asyncio.sleep(0.05)
    lines = places.engine_log.read_bytes()[mark:].decode(errors="replace").strip().splitlines()
    said = [line.removeprefix("omview: ") for line in lines if line.startswith("omview: ")] or lines
    said = said or [f"no output within {START_S:g} s" if child.poll() is None else "it ended without a message"]
    hints = [line.removeprefix("  hint: ") for line in lines[-1:] if line.startswith("  hint: ")]
    hint = hints[0] if hints else f"Its log: {places.engine_log}"
    raise EngineUnreachable(f"The engine did not start: {' '.join(said[-1:])[-300:]}", hint)


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of a supervisor and its engine; 0 once they have ended."""
    return sum(child.busy for child in procfs.stats([pid, *procfs.children(pid)])) / os.sysconf("SC_CLK_TCK")


async def wait_until_ended(system: bool = False) -> None:
    """Wait until a stopping engine has released its lock, so that another one can start."""
    places = places_of(system)
    deadline = time.monotonic() + STOP_S
    while is_locked(places.state):
        if time.monotonic() > deadline:
            raise OmError("The engine has not ended yet.", f"Its log: {places.engine_log}")
        await asyncio.sleep(0.02)


def is_locked(state: Path) -> bool:
    """Return whether an engine holds this state directory."""
    try:
        with open(state / "lock", "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        pass
    return False


async def connect_or_start(*, here: bool = False) -> SocketClient:
    """Connect to the engine, starting one in the background if necessary.  `here` forces this machine's."""
    try:
        return await connect(here=here)
    except EngineUnreachable:
        if inside_job():
            raise
        return await _start_background()


async def connect_or_stay() -> tuple[SocketClient, str]:
    """Connect to or start an engine that should survive logout.  Also return a warning if it will not, else "".

    An engine of another release that `omview add` installed here is stopped first, and ours takes over its jobs.
    """
    lingering = await asyncio.to_thread(linger)
    try:
        if not await _end_other_release():
            return await connect(), lingering.note
    except EngineUnreachable:
        pass
    return await _start_background(before=lingering.words), lingering.note


async def _end_other_release() -> bool:
    """Stop the running engine if `omview add` installed it from another release; True if so.  Jobs keep running."""
    places = paths.find_paths()
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        if sock.connect_ex(str(places.socket)):
            return False
        pid, uid, _ = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    if uid != os.geteuid():
        return False
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")  # noqa: ASYNC240
    except OSError:
        return False
    program = Path(os.fsdecode(words[0]))
    releases = places.data / "releases"
    if b"serve" not in words or releases not in program.parents or program.parent == Path(sys.executable).parent:
        return False
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    await wait_until_ended()
    return True


@contextlib.asynccontextmanager
async def engine() -> AsyncIterator[str]:
    """Ensure that an engine runs during the block; yield "user" for an existing one, else "embedded"."""
    try:
        await (await connect()).close()
    except EngineUnreachable:
        pass
    else:
        yield "user"
        return
    async with engine_inside(*settings(), "embedded"):
        yield "embedded"


@contextlib.asynccontextmanager
async def engine_inside(places: paths.Paths, config: Config, kind: str = "user") -> AsyncIterator[None]:
    """Run an engine in this process while the block runs."""
    log_to(places.engine_log, config.log_level)
    lifecycle = _NodeLifecycle(places, config, kind)
    await lifecycle.start()
    running = asyncio.create_task(lifecycle.run())
    try:
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await lifecycle.close()
