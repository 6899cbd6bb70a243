"""The engine dies in the middle of an adoption: the next one lets the old program go on, or the new one, never both."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from omcore.client import SocketClient, connect
from omcore.errors import OmError
from omcore.host.linux import freezer
from omcore.types import JobState
from tests.io.adoptkit import Shell, asking, is_deputy, may_adopt, no_group_left

pytestmark = [
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
]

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


@pytest.fixture
def service(root: Path) -> Iterator[Service]:
    made = Service(root)
    yield made
    made.close()


@pytest.fixture
async def shell(root: Path) -> AsyncIterator[Shell]:
    made = Shell(root)
    yield made
    made.close()


async def struck_at(point: str, service: Service, pid: int) -> SocketClient:
    """Adopt until the engine is killed at that point; another engine."""
    client = await service.start()
    service.point = point
    with contextlib.suppress(OmError):
        await client.adopt(pid, "home")
    assert await asyncio.to_thread(service.struck.wait, SECONDS)
    await client.close()
    return await service.start()


@pytest.mark.long
@pytest.mark.parametrize("point", ["held", "armed"])
async def test_before_the_deputy_stands_the_old_program_goes_on(root, service, shell, point):
    pid = await shell.run(asking(root))
    async with await struck_at(f"source.adopt.{point}", service, pid) as client:
        shell.type("old\n")
        await shell.see(rf"got old {pid}")
        assert not is_deputy(pid)
        assert no_group_left(pid)
        assert not (await client.snapshot()).jobs
        assert (await client.adopt(pid, "home")).ok  # nothing stands in the way of another try
        shell.type("new\n")
        await shell.see(rf"got new {pid}")
        shell.type("quit\n")
        await shell.ends_with("42")


async def test_after_it_the_new_one_does(root: Path, service: Service, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    async with await struck_at("source.adopt.execed", service, pid) as client:
        assert is_deputy(pid)
        assert no_group_left(pid)
        shell.type("new\n")
        await shell.see(rf"got new {pid}")
        (job,) = (await client.snapshot()).jobs
        assert job.state is JobState.RUNNING
        assert freezer.frozen(pid, job.id) is None
        shell.type("quit\n")
        await shell.ends_with("42")


@pytest.mark.long
async def test_a_deputy_killed_while_no_engine_is_there(root: Path, service: Service, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    client = await service.start()
    assert (await client.adopt(pid, "home")).ok
    await client.close()
    assert service.engine is not None
    service.engine.kill()
    await asyncio.to_thread(service.engine.wait)
    os.kill(pid, signal.SIGKILL)
    await shell.ends_with("137")
    async with await service.start() as client, asyncio.timeout(SECONDS):
        async for view in client.snapshots():
            if [job.state for job in view.jobs] == [JobState.ENDED]:
                assert view.jobs[0].status == -signal.SIGKILL
                break
