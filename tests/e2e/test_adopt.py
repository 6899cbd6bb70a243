"""Adopting over the command line, on hosts of a lab: a shell, a program in it, another terminal that moves it."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Iterator

import pytest

from tests.support.adoptkit import LAB_SHELL, may_adopt
from tests.support.lab.cluster import Cluster, Screen

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
]

DATAGRAMS = """
import os, socket, sys
door, line = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
door.bind(("", 7707))
line.connect((sys.argv[1], 7708))
print("rea" + "dy", os.getpid(), flush=True)
while True:
    data, sender = door.recvfrom(99)
    if data == b"close":
        line.close()
    door.sendto(data, sender)
"""
"""Answers datagrams; a second socket, being connected, has an address of this node until it is closed."""


@pytest.fixture
def shell(cluster: Cluster) -> Iterator[Screen]:
    made = Screen(cluster.words("node1", sys.executable, "-c", LAB_SHELL), cwd=cluster.shared)
    yield made
    made.close()


def pid_of(cluster: Cluster, name: str) -> str:
    found = cluster.on("node1", "pgrep", "-n", "-x", name)
    assert found.returncode == 0, found.stderr
    return found.stdout.strip()


def test_a_program_in_a_shell_goes_and_comes_home(cluster: Cluster, shell: Screen) -> None:
    shell.wait(r"\$ ")
    shell.type("echo $$; python3 -q\r")
    shell.wait(">>> ")
    shell.type("import os, socket; print('here', os.getpid(), socket.gethostname())\r")
    found = re.search(r"here (\d+) (\w+)", shell.wait(r"here \d+ \w+"))
    assert found is not None
    pid = found[1]
    said = cluster.omview("node1", "migrate", "--dry-run", pid, "node2")
    assert said.returncode == 0, said.stdout + said.stderr
    assert "becomes a deputy" in said.stdout
    moved = cluster.omview("node1", "migrate", pid, "node2", "--json")
    assert moved.returncode == 0, moved.stdout + moved.stderr
    job = json.loads(moved.stdout)["job"]
    shell.type("print('there', os.getpid())\r")
    shell.wait(rf"there {pid}\b")
    assert cluster.omview("node1", "migrate", pid, "node3").returncode == 0  # its deputy's PID means the job
    assert cluster.omview("node1", "migrate", pid, "node2", "--no-ahead").returncode == 0
    shell.type("print('farther', os.getpid())\r")
    shell.wait(rf"farther {pid}\b")
    assert cluster.omview("node2", "migrate", job, "home").returncode == 0
    shell.type("print('home', os.getpid())\r")
    shell.wait(rf"home {pid}\b")
    shell.type("exit(7)\r")
    shell.wait(r"\$ ")
    shell.type("echo status=$?\r")
    shell.wait("status=7")
    assert not cluster.leftovers()


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("vim"), reason="no vim")
def test_an_editor_keeps_its_screen(cluster: Cluster, shell: Screen) -> None:
    text = cluster.shared / "text"
    text.unlink(missing_ok=True)
    shell.wait(r"\$ ")
    shell.type("vim -u NONE -i NONE -n text\r")
    shell.wait("New")
    shell.type("ione\x1b")
    pid = pid_of(cluster, "vim")
    assert cluster.omview("node1", "migrate", pid, "node2").returncode == 0
    shell.type("otwo\x1b:wq\r")
    shell.wait(r"\$ ")
    assert text.read_text() == "one\ntwo\n"
    shell.type("stty -a | grep -o ' icanon'; echo status=$?\r")
    shell.wait("status=0")


@pytest.mark.long
def test_a_program_with_udp_sockets_answers_from_where_it_went(cluster: Cluster, shell: Screen) -> None:
    (cluster.shared / "datagrams.py").write_text(DATAGRAMS)
    shell.wait(r"\$ ")
    shell.type(f"python3 datagrams.py {address_of(cluster, 'node3')}\r")
    found = re.search(r"ready (\d+)", shell.wait(r"ready \d+\s"))
    assert found is not None
    assert asked(cluster, "node1", "one") == "one"
    refused = cluster.omview("node1", "migrate", found[1], "node2", "--yes")
    assert refused.returncode == 1
    assert f"a UDP socket with the address {address_of(cluster, 'node1')}, which node2" in refused.stderr
    assert asked(cluster, "node1", "close") == "close"
    moved = cluster.omview("node1", "migrate", found[1], "node2", "--yes")
    assert moved.returncode == 0, moved.stdout + moved.stderr
    assert asked(cluster, "node2", "two") == "two"
    assert cluster.omview("node1", "migrate", found[1], "home", "--yes").returncode == 0
    assert asked(cluster, "node1", "three") == "three"
    shell.type("\x03")
    shell.wait("KeyboardInterrupt")


def asked(cluster: Cluster, node: str, word: str) -> str:
    code = "import socket, sys; s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(20); "
    code += "s.sendto(sys.argv[2].encode(), (sys.argv[1], 7707)); print(s.recv(99).decode())"
    said = cluster.on("node3", "python3", "-c", code, address_of(cluster, node), word)
    assert said.returncode == 0, said.stderr
    return said.stdout.strip()


def address_of(cluster: Cluster, node: str) -> str:
    shown = cluster.on(node, "ip", "-4", "-o", "address", "show", "dev", "eth0").stdout
    return shown.split()[3].partition("/")[0]


@pytest.mark.long
def test_refusals_are_sentences(cluster: Cluster, shell: Screen) -> None:
    shell.wait(r"\$ ")
    shell.type("echo pid=$$.\r")
    found = re.search(r"pid=(\d+)\.", shell.wait(r"pid=\d+\."))
    assert found is not None
    for pid, why in ((found[1], "add: --yes"), ("1", "never moves"), (cluster.engine("node1")[0], "engine")):
        said = cluster.omview("node1", "migrate", pid, "node2")
        assert said.returncode == 1
        assert why in said.stderr, said.stderr
        assert "Traceback" not in said.stderr


def test_a_file_in_tmp_goes_along_as_foreseen(cluster, shell):
    shell.wait(r"\$ ")
    shell.type("sh -c 'echo $$ $((6 * 7)); read word' 3>/tmp/held\r")
    pid = re.search(r"(\d+) 42", shell.wait(r"\d+ 42"))[1]
    assert cluster.omview("node1", "can-move", pid).returncode == 0
    assert "losses" not in cluster.migrate(pid, "node2")
    shell.type("\r")
    shell.wait(r"\$ ")


@pytest.mark.parametrize("start", ["", "omview run --name stops -- "])
def test_what_it_prints_before_it_stops_is_shown_first(cluster, shell, start):
    shell.wait(r"\$ ")
    shell.type(
        start + "sh -c 'echo $$ $((6 * 7)); while read n; do echo $((n * n)).; kill -TSTP 0; echo $n$n$n; done'\r"
    )
    pid = re.search(r"(\d+) 42", shell.wait(r"\d+ 42"))[1]
    cluster.migrate("stops" if start else pid, "node2")
    for number in range(4, 9):
        shell.type(f"{number}\r")
        assert f"{number**2}." in shell.wait("Stopped")
        shell.type("fg\r")
        shell.wait(str(number) * 3)
    cluster.end_jobs()


def waiting_program(shell):
    shell.wait(r"\$ ")
    shell.type(
        "python3 -c 'import os, signal as s; s.pthread_sigmask(0, [10]); print(os.getpid(), 6 * 7, flush=True); "
    )
    shell.type("s.sigwait([10]); print(os.uname().nodename.upper())'\r")
    return re.search(r"(\d+) 42", shell.wait(r"\d+ 42"))[1]


def test_a_drain_offers_to_take_a_program_along(cluster, shell):
    pid = waiting_program(shell)
    try:
        said = cluster.omview("node2", "drain", "node1").stdout
        assert ("of yours (bash " in said, "--adopt" in said, "safe to reboot" in said) == (
            True,
            True,
            False,
        ), said
        done = cluster.omview("node2", "drain", "node1", "--adopt")
        assert (done.returncode, "safe to reboot" in done.stdout) == (0, True), done.stdout + done.stderr
        shell.type("\x1a")
        shell.wait("Stopped")
        shell.type(f"kill -USR1 {pid}; fg\r")
        shell.wait("NODE[23]")
    finally:
        cluster.end_jobs()
        cluster.omview("node2", "undrain", "node1")


def test_a_running_program_is_saved(cluster, shell):
    pid, file = waiting_program(shell), str(cluster.shared / "program.saved")
    assert cluster.omview("node1", "save", pid, "/no/such/place").returncode == 1
    assert not cluster.living()
    assert (done := cluster.omview("node1", "save", pid, file)).returncode == 0, done.stderr
    shell.wait(r"\$ ")
    assert (done := cluster.omview("node2", "resume", "-d", file)).returncode == 0, done.stderr
    cluster.omview("node2", "kill", "-s", "USR1", job := done.stdout.strip())
    assert "NODE2" in cluster.omview("node2", "logs", "-f", job).stdout


def test_a_suspended_program_outlives_its_login(cluster, shell):
    pid = waiting_program(shell)
    assert (done := cluster.omview("node1", "suspend", pid)).returncode == 0, done.stderr
    cluster.on("node1", "kill", "-HUP", pid)
    shell.wait("stays suspended")
    job = pid
    assert (done := cluster.omview("node1", "resume", job, "--on", "node2")).returncode == 0, done.stderr
    cluster.omview("node1", "kill", "-s", "USR1", job)
    assert "NODE2" in cluster.omview("node1", "logs", "-f", job).stdout


@pytest.mark.parametrize("then", ["true", "rm /tmp/own.log"])
def test_its_deputy_is_no_second_writer_of_its_log(cluster, shell, then):
    shell.wait(r"\$ ")
    shell.type("sh -c 'echo pid $$. >/dev/tty; exec sleep 600' >/tmp/own.log 2>&1 &\r")
    pid = re.search(r"pid (\d+)\.", shell.wait(r"pid \d+\."))[1]
    assert (done := cluster.omview("node1", "migrate", pid, "home")).returncode == 0, done.stderr
    assert cluster.on("node1", "sh", "-c", then).returncode == 0
    done = cluster.omview("node1", "migrate", pid, "node2")
    assert (done.returncode, done.stderr) == (0, "")
    assert "redirected to a file" in cluster.omview("node1", "logs", pid).stderr
    cluster.omview("node1", "kill", pid)


def test_a_refusal_points_to_its_section_of_the_manual(shell):
    shell.wait(r"\$ ")
    shell.type(f"mkfifo /tmp/named; exec 3<>/tmp/named; sleep 600 & {sys.executable} -m omview migrate $! node2\r")
    assert "behaviour what-is-not-adopted" in shell.wait(r"more: omview help behaviour \S+\s")
