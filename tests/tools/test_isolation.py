"""What a command in `tools.isolation` sees and leaves, and that pytest runs its tests there."""

import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tools.isolation import ISOLATED

pytestmark = [pytest.mark.io, pytest.mark.smoke]

ISOLATE = [sys.executable, "-m", "tools.isolation"]
PLACES = ("/tmp", "/var/tmp", "/dev/shm", "/run/lock")
SPACES = [f"/proc/self/ns/{kind}" for kind in ("mnt", "pid", "net", "ipc")]


def isolated(script, *options, **arguments):
    return subprocess.run([*ISOLATE, *options, "sh", "-ec", script], capture_output=True, text=True, **arguments)


def litter():
    return {path for place in PLACES for path in Path(place).iterdir()}


@pytest.mark.parametrize("place", PLACES)
def test_no_temporary_file_is_seen_from_the_other_side(place):
    with tempfile.NamedTemporaryFile(dir=place) as ours:
        before = litter()
        done = isolated(f"test ! -e {ours.name}; mkdir -p {place}/a/b; chmod 0 {place}/a; exit 7")
        assert done.returncode == 7, done.stderr
        assert litter() == before


def test_a_directory_that_it_needs_in_tmp_stays_visible_and_is_not_deleted(tmp_path):
    (tmp_path / "kept").write_text("words")
    assert isolated("cat ~/kept", env={**os.environ, "HOME": str(tmp_path)}).stdout == "words"
    assert (tmp_path / "kept").exists()


def test_the_user_keeps_their_ids_and_gains_no_capability():
    script = "id -u; id -g; grep CapEff /proc/self/status"
    assert isolated(script).stdout == subprocess.check_output(["sh", "-c", script], text=True)


@pytest.mark.parametrize(("options", "reached"), [([], False), (["--online"], True)])
def test_our_loopback_is_reached_only_online(options, reached):
    with socket.create_server(("127.0.0.1", 0)) as server:
        program = f"import socket; print(socket.socket().connect_ex({server.getsockname()}) == 0)"
        assert isolated(shlex.join([sys.executable, "-c", program]), *options).stdout == f"{reached}\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_nothing_outlives_a_killed_launcher(number):
    before = litter()
    script = "touch /tmp/a; setsid sleep infinity & echo ready; wait"
    with subprocess.Popen([*ISOLATE, "sh", "-c", script], stdout=subprocess.PIPE) as launcher:
        assert launcher.stdout.readline() == b"ready\n"
        assert litter() != before
        launcher.send_signal(number)
        assert launcher.stdout.read() == b""  # each process has the pipe until it ends
    assert litter() == before


@pytest.mark.parametrize("workers", [0, 2])
def test_each_process_of_pytest_has_namespaces_of_its_own(work, workers):
    (work / "pytest.ini").write_text("[pytest]\naddopts = -p tools.isolation.plugin -p no:hypothesispytest\n")
    (work / "conftest.py").write_text(
        "import os\n"
        "def pytest_collection_finish():\n"
        f"    with open('spaces', 'a') as file: print(*map(os.readlink, {SPACES}), file=file)\n"
    )
    (work / "test_one.py").write_text("def test_one(tmp_path): pass\n")
    environment = {name: value for name, value in os.environ.items() if name not in (ISOLATED, "PYTEST_ADDOPTS")}
    before = litter()
    subprocess.run([sys.executable, "-m", "pytest", f"-n{workers}"], cwd=work, env=environment, check=True)
    spaces = {*(work / "spaces").read_text().split(), *map(os.readlink, SPACES)}
    assert len(spaces) == len(SPACES) * (1 + max(workers, 1))
    assert litter() == before
