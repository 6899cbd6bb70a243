"""A job goes on with today's omview from the checkpoints that a release took and stored."""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.released.install import NODES, install, wait_until_updated
from tests.released.unpack import FIFTH, LATEST, RELEASES, SECOND
from tests.support.lab.cluster import OMVIEW
from tests.support.tiers import long_except
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("mixed")]

PROGRAM = """
import os, socket, time
given, log, table = open("input"), open("log", "ab", 0), open("table", "wb", 0)
secret = os.urandom(8).hex()
with socket.create_server(("127.0.0.1", 0)) as server:
    near, (far, _) = socket.create_connection(server.getsockname()), server.accept()
near.sendall(b"unread")
for word in ("one", "two", "three"):
    log.write(word.encode()), table.write(word.encode())
    print(word, secret, flush=True)
    while not os.path.exists(f"{os.getcwd()}.{word}"):  # outside: a new file in here would stop the restore
        time.sleep(0.02)
print(given.read(), far.recv(99).decode())
"""


@pytest.mark.parametrize("node", long_except(("node1", "node2"), "node2"))
@pytest.mark.parametrize("commit", long_except(RELEASES[1:], LATEST))  # the first release had none
def test_a_checkpoint_of_a_release_is_restored(mixed, commit, node):
    released, work = install(mixed, commit), mixed.shared / f"checkpointed-{commit}-{node}"
    work.mkdir()
    (work / "input").write_text("data")

    def old(*words):
        said = mixed.on("node1", "env", "-C", str(work), *released, *words)
        assert said.returncode == 0, said.stderr
        return said.stdout

    def printed(word):
        wait_for(lambda: word in old("logs", "sim"), complaint=lambda: old("logs", "sim"))
        return old("logs", "sim")

    for each in NODES:
        mixed.omview(each, "serve", "--stop")
    old("serve", "--daemon")
    old("run", "-d", "--name", "sim", "--checkpoint", "1h", "--restart", "ask", "--", "python3", "-c", PROGRAM)
    secret = printed("one").split()[1]
    old("checkpoint", "sim")
    assert "of changes" in old("checkpoint", "sim")
    number = str(json.loads(old("checkpoints", "--json"))[0]["number"])
    work.with_suffix(".one").touch()
    printed("two")
    mixed.close()
    for each in NODES:
        (mixed.shared / f"door-{mixed.name}-{each}").unlink(missing_ok=True)
    subprocess.run([*OMVIEW, "lab", "off", "--name", mixed.name, "node1"], check=True)
    for each in NODES:
        assert mixed.omview(each, "serve", "--daemon").returncode == 0
    wait_until_updated(mixed)
    mixed.until("sim", state="lost")
    listed, has_log = json.loads(mixed.omview("node1", "checkpoints", "--json").stdout)[0], commit in (FIFTH, LATEST)
    assert "node1" in listed["goes_on"] if has_log else "it has no undo log" in listed["why_not"], listed

    (work / "input").write_text("news")
    # That release kept nothing to compare a file's content with.
    doubt, options = "may have changed" if commit == SECOND else "has other content", [] if has_log else ["--as-is"]
    assert f"input {doubt}" in mixed.omview("node1", "restore", "--yes", "sim").stderr
    (work / "input").write_text("data")
    said = mixed.omview("node1", "restore", "--yes", "--at", number, "--on", node, *options, "sim")
    assert said.returncode == 0, said.stderr
    assert ("resumed on node1" in said.stdout, "It has moved to node2" in said.stdout) == (True, node == "node2")
    assert mixed.omview("node1", "checkpoint", "sim").returncode == 0
    for word in ("two", "three"):
        work.with_suffix(f".{word}").touch()
    lines = mixed.omview("node1", "logs", "--follow", "sim").stdout.split()
    assert lines == ["one", secret, "two", secret, "three", secret, "data", "unread"]
    assert (work / "log").read_text() == (work / "table").read_text() == "onetwothree"
