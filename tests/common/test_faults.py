"""Fault points: off unless the tests switch them on, and an installed engine cannot be switched on at all."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.common import faults

TRY = """
import runpy, sys
module = runpy.run_path(sys.argv[1])
print(repr(module["SOCKET_PATH"]), module["environment"]())
module["point"]("home.commit.before_sync")
"""


def loaded(place: Path, door: str) -> str:
    """What the module says of itself when it lies in `place`."""
    command = [sys.executable, "-S", "-c", TRY, str(place / "faults.py")]
    environ = {**os.environ, faults.VARIABLE: door}
    return subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stdout.strip()


def test_they_are_off_in_these_tests() -> None:
    assert not faults.SOCKET_PATH
    assert faults.environment() == {}
    faults.point("home.commit.before_sync")


def test_an_installed_engine_heeds_no_variable(tmp_path: Path) -> None:
    place = tmp_path / "omcore"
    place.mkdir(parents=True)
    shutil.copy(faults.__file__, place)
    assert loaded(place, "/nowhere") == "'' {}"


def test_in_a_source_tree_the_variable_counts_and_nobody_at_the_door_is_no_fault() -> None:
    assert loaded(Path(faults.__file__).parent, "/nowhere") == f"'/nowhere' {{'{faults.VARIABLE}': '/nowhere'}}"


@pytest.fixture
def door(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[list[str], list[bytes]]]:
    """What was said at the door, and what is answered there, in turn."""
    said: list[str] = []
    answers: list[bytes] = []
    server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    server.bind(str(tmp_path / "door"))
    server.listen()
    monkeypatch.setattr(faults, "SOCKET_PATH", str(tmp_path / "door"))

    def serve() -> None:
        while True:
            try:
                caller, _ = server.accept()
            except OSError:
                return
            with caller:
                said.append(caller.recv(200).decode())
                caller.sendall(answers.pop(0) if answers else b"go\n")

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    yield said, answers
    server.shutdown(socket.SHUT_RDWR)
    server.close()
    thread.join(5)


def test_a_point_waits_for_its_answer_and_a_number_is_an_error(door: tuple[list[str], list[bytes]]) -> None:
    said, answers = door
    faults.point("source.dump.start")
    assert said == [f"source.dump.start {os.uname().nodename}\n"]
    answers.append(b"28\n")
    with pytest.raises(OSError, match="No space left"):
        faults.syncing("commit", "before")
    assert said[1].startswith("home.commit.before_sync ")


def test_bytes_on_their_way_are_three_points(door: tuple[list[str], list[bytes]]) -> None:
    said, _ = door
    passed: set[str] = set()
    for done in (10, 40, 60, 90, 100):
        faults.shipping("dest.recv", done, 100, passed)
    assert [one.split()[0] for one in said] == ["dest.recv.first", "dest.recv.half", "dest.recv.full"]
