"""An engine in a process of its own, which a test kills at a fault point."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

from omcore.client import SocketClient, connect
from omcore.errors import OmError

SERVE = (sys.executable, "-P", "-m", "omview", "serve")
SECONDS = 30.0


class Service:
    """An engine of its own process that is killed when it reaches a fault point."""

    def __init__(self, root: Path, system: bool = False) -> None:
        """`system`: that of all users, in a world of its own."""
        self.point = ""
        self._words = (*SERVE, *(["--system"] if system else []))
        self._places = {
            "XDG_RUNTIME_DIR": str(root / "run"),
            "XDG_STATE_HOME": str(root / "state"),
            "XDG_CONFIG_HOME": str(root / "config"),
            "OMVIEW_FAULTS": str(root / "faults"),
        }
        (root / "run").mkdir(mode=0o700)
        (root / "config" / "omview").mkdir(parents=True)
        (root / "config" / "omview" / "config.toml").write_text('listen = ["127.0.0.1"]\nport = 0\ndiscover = false\n')
        self._socket = (Path("/run") if system else root / "run") / "omview" / "engine.sock"
        self._door = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._door.bind(str(root / "faults"))
        (root / "faults").chmod(0o666)  # users' pods have such points, too
        self._door.listen()
        self.struck = threading.Event()
        threading.Thread(target=self._answer, daemon=True).start()
        self.engine: subprocess.Popen[bytes] | None = None

    def _answer(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                caller, _ = self._door.accept()
                with caller:
                    name = caller.recv(200).decode().split()[0]
                    if name == self.point and self.engine is not None:
                        self.engine.kill()
                        self.engine.wait()
                        self.point = ""
                        self.struck.set()
                        continue
                    caller.sendall(b"go")

    async def start(self) -> SocketClient:
        environment = {**os.environ, **self._places}
        self.engine = await asyncio.to_thread(subprocess.Popen, self._words, env=environment)
        async with asyncio.timeout(SECONDS):
            while True:
                with contextlib.suppress(OmError, OSError):
                    return await connect(self._socket)
                await asyncio.sleep(0.05)

    def close_engine(self) -> None:
        if self.engine is not None:
            self.engine.terminate()
            self.engine.wait()
            self.engine = None

    def close(self) -> None:
        self._door.close()
        self.close_engine()


async def struck_at(point: str, service: Service, pid: int) -> SocketClient:
    """Adopt until the engine is killed at that point; another engine."""
    client = await service.start()
    service.point = point
    with contextlib.suppress(OmError):
        await client.adopt(pid, "home")
    assert await asyncio.to_thread(service.struck.wait, SECONDS)
    await client.close()
    return await service.start()
