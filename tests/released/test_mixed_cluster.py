"""A cluster in the middle of an update: node1 is today's, and node2 is of another version."""

from __future__ import annotations

import platform
import subprocess
import sys
import time

import pytest

from omcore import __version__
from omcore.forwarding import fuse
from tests.released.install import install
from tests.released.unpack import FIRST, LATEST, SECOND, THIRD
from tests.support.adoptkit import LAB_SHELL, may_adopt
from tests.support.lab.cluster import SECONDS, Cluster, Screen, counted, finish

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("mixed")]

SIGNALS_ITS_PARENT = """
import os, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
parent, home = os.getpid(), os.uname().nodename
if not os.fork():
    print(os.getpid(), flush=True)
    while os.uname().nodename == home:
        time.sleep(0.05)
    os.kill(parent, signal.SIGUSR1)
    os._exit(5)
status = os.waitstatus_to_exitcode(os.wait()[1])
print(status, signal.sigtimedwait([signal.SIGUSR1], 0) is not None)
"""


def moves(mixed: Cluster, job: str, to: str, home: str = "node1") -> None:
    """Move a job as soon as a restarted engine takes orders again."""
    deadline = time.monotonic() + SECONDS
    while (said := mixed.omview(home, "can-move", job, "--to", to)).returncode:
        assert time.monotonic() < deadline, said.stdout + said.stderr
    mixed.migrate(job, to, home)


@pytest.mark.parametrize(
    ("commit", "version"),
    [
        pytest.param(FIRST, "older omview", marks=pytest.mark.long),
        pytest.param(SECOND, f"0.1.0+{SECOND}", marks=pytest.mark.long),
        pytest.param(THIRD, f"0.1.0+{THIRD}", marks=pytest.mark.long),
        (LATEST, f"0.1.0+{LATEST}"),
        pytest.param("HEAD", f"{__version__}+next", marks=pytest.mark.long),
    ],
    ids=[FIRST, SECOND, THIRD, LATEST, "ahead"],
)
def test_jobs_move_between_versions_and_outlive_the_update(mixed: Cluster, commit: str, version: str) -> None:
    other = install(mixed, commit)
    mixed.omview("node2", "serve", "--stop")
    assert (started := mixed.on("node2", *other, "serve", "--daemon")).returncode == 0, started.stderr
    name = f"ours-{commit}"
    ours = mixed.ticker(name, 3)
    words = mixed.words("node2", *other, "run", "--name", f"its-{commit}", "python3", "ticker.py", f"stop-{name}", "4")
    its = subprocess.Popen(words, cwd=mixed.shared, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    mixed.until(f"its-{commit}", state="running")
    for to in ("node2", "node3", "node2"):
        moves(mixed, name, to)
    for to in ("node1", "node2"):
        moves(mixed, f"its-{commit}", to, "node2")
    assert f"{version} still runs" in mixed.omview("node2", "nodes").stderr
    if commit == FIRST:
        assert "too old" in mixed.omview("node1", "migrate", f"{name}/77", "node3").stderr
    assert mixed.omview("node2", "serve", "--restart").returncode == 0
    moves(mixed, name, "node1")
    moves(mixed, f"its-{commit}", "node3", "node2")
    mixed.stop(name)
    for job, status in ((ours, 3), (its, 4)):
        ended, out, _ = finish(job)
        assert ended == status
        counted(out)


@pytest.mark.skipif(platform.machine() != "x86_64" or not fuse.may_mount(), reason="it takes x86-64 and /dev/fuse")
def test_a_part_with_trapped_calls_moves_from_and_to_the_last_release(mixed: Cluster) -> None:
    """Only such a part has version 8 of relay.img.  Without the trap its signal would not reach its parent."""
    released = install(mixed, LATEST)
    mixed.omview("node2", "serve", "--stop")
    assert (started := mixed.on("node2", *released, "serve", "--daemon")).returncode == 0, started.stderr
    for home, omview, to in (("node2", released, "node1"), ("node1", ("omview",), "node2")):
        program = ("env", "OMVIEW_TMP=live", "python3", "-c", SIGNALS_ITS_PARENT)
        words = mixed.words(home, *omview, "run", "--name", f"from-{home}", "--", *program)
        job = subprocess.Popen(words, cwd=mixed.shared, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        moves(mixed, f"from-{home}/{int(job.stdout.readline())}", to, home)
        assert finish(job)[:2] == (0, b"5 True\n")


@pytest.mark.long
def test_a_job_moves_right_after_its_node_got_a_new_engine(mixed: Cluster) -> None:
    job = mixed.ticker("restarts")
    for _ in range(3):
        mixed.migrate("restarts", "node2")
        assert mixed.omview("node2", "serve", "--restart").returncode == 0
        mixed.migrate("restarts", "node1")
    mixed.stop("restarts")
    counted(finish(job)[1])


@may_adopt
@pytest.mark.long
def test_an_adopted_program_gets_its_keys_on_an_older_node_and_afterwards(mixed: Cluster) -> None:
    other = install(mixed, LATEST)
    mixed.omview("node2", "serve", "--stop")
    assert mixed.on("node2", *other, "serve", "--daemon").returncode == 0
    shell = Screen(mixed.words("node1", sys.executable, "-c", LAB_SHELL), cwd=mixed.shared)
    try:
        shell.wait(r"\$ ")
        shell.type("stty -g >mode; sh -c 'echo pid $$; while read x; do echo got $x.; done'\r")
        pid = shell.wait(r"pid \d+\s").split()[-1]
        assert mixed.omview("node1", "migrate", pid, "home").returncode == 0
        for node in ("node3", "node2", "node3"):
            moves(mixed, pid, node)
            shell.type("wox\x7frd\r")
            shell.wait(r"got word\.")
        shell.type("\x04")
        shell.wait(r"\$ ")
        shell.type("stty -g | cmp - mode && echo sa''me\r")
        shell.wait("same")
    finally:
        shell.close()


@pytest.mark.long
def test_lists_keep_their_output_and_name_a_silent_node_across_versions(mixed: Cluster) -> None:
    other = install(mixed, LATEST)
    mixed.omview("node2", "serve", "--stop")
    assert mixed.on("node2", *other, "serve", "--daemon").returncode == 0
    gate, listed = mixed.shared / "across-go", mixed.shared / "across.txt"
    listed.write_text(f"until test -e {gate}; do sleep 0.2; done; seq 400000\n")
    homes = (("node1", ("omview",), "ours", "node2"), ("node2", other, "theirs", "node1"))
    for home, omview, name, on in homes:
        assert mixed.on(home, *omview, "run", "-d", "--name", name, "--on", on, "--each", str(listed)).returncode == 0
        mixed.until(f"{name}.1", state="running")
    mixed.omview("node2", "serve", "--stop")
    assert "omview resolve all off node2" in mixed.until("ours", state="stalled")["note"]
    assert "its home node2 is not responding" in mixed.until("theirs", state="stalled")["note"]
    gate.touch()
    assert mixed.on("node2", *other, "serve", "--daemon").returncode == 0
    for home, omview, name, _ in homes:
        assert mixed.on(home, *omview, "wait", name).returncode == 0
        assert mixed.on(home, *omview, "logs", "-n", "1", f"{name}.1").stdout == "400000\n"
    whole = "".join(f"{number}\n" for number in range(1, 400001))
    assert mixed.on("node2", *other, "logs", "ours.1").stdout == whole
    assert mixed.omview("node2", "serve", "--restart").returncode == 0


@pytest.mark.long
def test_an_older_node_is_no_witness_until_it_is_updated(mixed: Cluster) -> None:
    other = install(mixed, LATEST)
    mixed.omview("node2", "serve", "--stop")
    assert mixed.on("node2", *other, "serve", "--daemon").returncode == 0
    mixed.on("node1", "sh", "-c", 'echo "restart_after_s = 20" >>$XDG_CONFIG_HOME/omview/config.toml')
    assert mixed.omview("node1", "serve", "--restart").returncode == 0
    gate, listed = mixed.shared / "silent-go", mixed.shared / "silent.txt"
    listed.write_text(f"until test -e {gate}; do sleep 0.2; done\n")
    for name, on in (("old", "node2"), ("new", "node3")):
        assert mixed.omview("node1", "run", "-d", "--name", name, "--only", on, "--each", str(listed)).returncode == 0
        mixed.until(f"{name}.1", state="running")
        mixed.omview("node1", "job", name, "only", "any")
    mixed.omview("node3", "serve", "--stop")
    assert "no third node is its witness" in mixed.until("new", state="stalled")["note"]
    assert mixed.omview("node3", "serve", "--daemon").returncode == 0
    assert mixed.omview("node2", "serve", "--restart").returncode == 0
    deadline = time.monotonic() + SECONDS
    while '"witness": ""' in mixed.on("node1", "sh", "-c", "cat $XDG_STATE_HOME/omview/*/jobs/*/job.json").stdout:
        assert time.monotonic() < deadline
    mixed.omview("node3", "serve", "--stop")
    gate.touch()
    assert [mixed.omview("node1", "wait", name).returncode for name in ("old", "new")] == [0, 0]
    assert "the silence of that node" in mixed.omview("node1", "tasks", "new", "--json").stdout
    assert "silence" not in mixed.omview("node1", "tasks", "old", "--json").stdout
