"""An engine that nobody installed as a service, started by hand or by itself, when all that its user runs here ends."""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from omview.model.system_processes import has_our_name
from tests.support.hostkit import OMVIEW, places
from tests.support.waiting import wait_for

pytestmark = pytest.mark.io


class Machine:
    """Where one user has an engine."""

    def __init__(self, place: Path) -> None:
        self._env = {**os.environ, **places(place)}
        self._socket = place / "run/omview/engine.sock"
        (place / "config/omview/config.toml").write_text('name = "cedar"\nlisten = ["127.0.0.1"]\nport = 0\n')

    def omview(self, *words: str) -> str:
        return subprocess.run([OMVIEW, *words], env=self._env, check=True, capture_output=True, text=True).stdout

    def engine(self) -> int:
        """The PID of the engine; 0 if none answers."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            if sock.connect_ex(str(self._socket)):
                return 0
            return struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]

    def tell(self, number: int) -> None:
        """Send a signal to the engine, which must end."""
        assert (pid := self.engine())
        engine = os.pidfd_open(pid)
        os.kill(pid, number)
        assert select.select([engine], [], [], 60.0)[0] == [engine]
        os.close(engine)
        assert not self._socket.exists()  # it ended in order

    def job(self) -> dict[str, Any]:
        while True:
            (found,) = json.loads(self.omview("jobs", "--all", "--json"))
            if found["state"] != "starting":  # the new engine has just begun to look for it
                return dict(found)


@pytest.fixture
def machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="omends") as place:
        made = Machine(Path(place))
        made.omview("serve", "--daemon")
        made.omview("run", "--detach", "--name", "nap", "--", "sleep", "1000")
        yield made
        if made.job()["state"] == "running":
            made.omview("kill", "nap")
        made.omview("serve", "--stop")


def test_its_jobs_end_in_order_and_the_next_engine_says_why(machine: Machine) -> None:
    machine.tell(signal.SIGURG)
    machine.omview("serve", "--daemon")
    job = machine.job()
    assert job["state"] == "ended"
    assert job["note"].startswith("ended as cedar went down, because it could not leave: ")
    assert "nap" in machine.omview("drain", "cedar", "--last")


def test_a_killed_engine_starts_again_and_a_stopped_one_does_not(machine: Machine) -> None:
    assert (killed := machine.engine())
    supervisor = psutil.Process(killed).parent()
    assert has_our_name(supervisor.name()), "a drain would take it for a program of the user"
    os.kill(killed, signal.SIGKILL)
    wait_for(lambda: machine.engine() not in (0, killed))
    assert machine.job()["state"] == "running"
    assert psutil.Process(machine.engine()).parent() == supervisor
    gone = os.pidfd_open(supervisor.pid)
    machine.omview("serve", "--stop")
    assert select.select([gone], [], [], 60.0)[0] == [gone]
    os.close(gone)
    assert not machine.engine()
    machine.omview("serve", "--daemon")


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_the_end_of_a_login_leaves_jobs_running(machine: Machine, number: int) -> None:
    machine.tell(number)
    machine.omview("serve", "--daemon")
    assert machine.job()["state"] == "running"
