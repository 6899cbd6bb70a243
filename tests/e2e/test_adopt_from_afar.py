"""Adopting on the hosts of a lab: from another node, with connections inside, and with a stream from outside."""

import json
import re
import subprocess
import sys

import pytest

from tests.support.adoptkit import LAB_SHELL, may_adopt
from tests.support.lab.cluster import Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow, may_adopt]

TALKING = """
import os, socket
with socket.create_server(("127.0.0.1", 0)) as door:
    near = socket.create_connection(door.getsockname())
    far, name = door.accept()
near.sendall(b"unread ")
print("rea" + "dy", os.getpid(), flush=True)
near.sendall(input().encode())
print(far.recv(7), far.recv(9), far.getpeername() == name)
"""


def test_a_program_of_another_node_is_named_with_that_node(cluster):
    (cluster.shared / "talking.py").write_text(TALKING)
    shell = Screen(cluster.words("node2", sys.executable, "-c", LAB_SHELL), cwd=cluster.shared)
    try:
        shell.wait(r"\$ ")
        shell.type("python3 talking.py\r")
        name = "node2:" + re.search(r"ready (\d+)\r", shell.wait(r"ready \d+\r"))[1]
        foreseen = cluster.omview("node1", "migrate", "--dry-run", name, "node3")
        assert "exit status stay on node2" in foreseen.stdout, foreseen.stdout + foreseen.stderr
        moved = json.loads(cluster.omview("node1", "migrate", name, "node3", "--json").stdout)
        assert (moved["ok"], moved["from"], moved["to"]) == (True, "node2", "node3"), moved
        assert "node3 -> node2" in cluster.omview("node1", "migrate", name, "home", "--no-ahead").stdout
        shell.type("more\r")
        shell.wait("b'unread ' b'more' True")
    finally:
        shell.close()
    assert "There is no process 999999 on node2" in cluster.omview("node1", "migrate", "node2:999999", "node3").stderr


@pytest.mark.long
def test_output_that_was_opened_outside_is_refused_also_in_a_dry_run(cluster):
    script = "sh -c 'echo $$ >&2; read line; echo inner'; echo outer"
    words, pipes = cluster.words("node1", "setsid", "--wait", "sh", "-c", script), subprocess.PIPE
    with (
        open(cluster.shared / "outside.log", "w") as log,
        subprocess.Popen(words, stdin=pipes, stdout=log, stderr=pipes, cwd=cluster.shared, text=True) as program,
    ):
        pid = program.stderr.readline().strip()
        said = [cluster.omview("node1", "migrate", *how, pid, "home") for how in (["--dry-run"], ["--yes"])]
        program.communicate("\n")
    assert [(one.returncode, "opened outside" in one.stdout + one.stderr) for one in said] == [(1, True)] * 2, said
    assert (cluster.shared / "outside.log").read_text() == "inner\nouter\n"
