"""Stops the running engine, whatever its version, and starts this version instead.  Jobs are not affected."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import time
from pathlib import Path
from typing import NamedTuple

from omcore.client import connect
from omcore.common import engine_socket, paths
from omcore.config import load_config
from omcore.engine import launch, supervisor
from omcore.errors import EngineUnreachable, OmError, ProtocolError, Refused
from omcore.runtime.control_socket import peer_pid, peer_uid
from omcore.setup.local.systemd import Service
from omcore.setup.local.systemd_unit import NAME

ASK_S = 5.0


class Running(NamedTuple):
    """A running engine's socket, PID and command line, and whether systemd started it."""

    socket: Path
    pid: int
    words: list[str]  # its command line
    service: bool  # systemd has started it

    @property
    def system(self) -> bool:
        return "--system" in self.words

    def given(self, option: str) -> tuple[str, ...]:
        """Return the values of an option on the engine's command line."""
        words = [part for word in self.words for part in word.split("=", 1)]
        return tuple(value for name, value in zip(words, words[1:], strict=False) if name == option)


def running(system: bool) -> Running | None:
    """Find the engine that commands would talk to, without talking to it.  Raises Refused if it is another user's."""
    for path in (launch.places_of(system).socket, paths.system_socket()):
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            if sock.connect_ex(str(path)):
                continue
            pid, uid = peer_pid(sock), peer_uid(sock)
        if uid != os.geteuid():
            raise Refused(f"Only {'root' if not uid else f'user {uid}'} may end the engine at {path}.", "Use sudo.")
        try:
            words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
            return Running(path, pid, words, f"/{NAME}" in Path(f"/proc/{pid}/cgroup").read_text())
        except OSError:  # it is in another PID namespace
            return Running(path, 0, [], False)
    return None


def running_or_starting(system: bool) -> Running | None:
    """Find the engine as `running` does, but wait for one that is starting, as after it has left its cluster."""
    state, deadline = launch.places_of(system).state, time.monotonic() + launch.START_S
    while (found := running(system)) is None and launch.is_locked(state) and time.monotonic() < deadline:
        time.sleep(engine_socket.AGAIN_S)
    return found


def call_off_restart(system: bool) -> bool:
    """Keep a crashed engine from being started again; return whether it would have been."""
    runtime = launch.places_of(system).runtime
    with contextlib.suppress(OSError):
        (runtime / engine_socket.EXPECTED).unlink()  # its supervisor still holds that during its pause
    return supervisor.release(runtime)


async def stop(engine: Running) -> None:
    """Ask an engine to exit, and wait.  If the request fails, send SIGTERM, which all versions obey."""
    supervisor.release(engine.socket.parent)  # it may crash before it obeys
    try:
        async with asyncio.timeout(ASK_S), await connect(engine.socket) as client:
            await client.stop_engine()
    except (ProtocolError, EngineUnreachable, TimeoutError) as error:
        if not engine.pid:
            raise OmError("The engine does not answer, and its process cannot be seen.", "End it there.") from error
        with contextlib.suppress(ProcessLookupError):
            os.kill(engine.pid, signal.SIGTERM)
            os.kill(engine.pid, signal.SIGCONT)
    await launch.wait_until_ended(engine.system)


def restart(name: str, listen: tuple[str, ...], system: bool) -> None:
    """Replace the engine by one of this version, with the same options unless others are given.  Raises OmError."""
    old = running_or_starting(system)
    if old is not None:
        system = old.system
        load_config(launch.places_of(system).config)  # a mistake there must not leave the machine without an engine
        engine_socket.expect(old.socket.parent)
        if old.service:
            if name or listen:
                raise Refused("The service takes no --name or --listen.", "Set them in its config.toml.")
            Service(system).install()
            return
        if old.words and "serve" not in old.words:
            raise Refused(f"The engine runs inside an app, process {old.pid}.", "Quit that, and open it again.")
        name, listen = name or "".join(old.given("--name")[-1:]), listen or old.given("--listen")
        asyncio.run(stop(old))
    launch.serve(name, listen, daemon=True, system=system)
