"""A job that has resumed with saved copies of its program takes them along, also onto its home's files."""

import json
import os
import shutil

import pytest

from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="no FUSE"),
]


@pytest.fixture(scope="module")
def hosts(shared):
    yield from lab_of_three(shared, own=(shared / "own-copies",))


@pytest.mark.parametrize("disk", ["own-copies", "shared-copies"])
def test_a_job_whose_program_was_replaced_resumes_and_moves_on(hosts, disk):
    place, shell = hosts.shared / disk, shutil.which("bash")
    assert hosts.on("node1", "sh", "-c", f"mkdir -p {place} && cp {shell} {place}/program").returncode == 0
    script = f"cd {place}; until [ -e stop ]; do sleep 0.2; done; cmp program {shell} && echo old > result"

    def omview(*words):
        done = hosts.omview("node1", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    omview("run", "--detach", "--name", disk, "--", f"{place}/program", "-c", script)
    omview("save", disk, str(saved := hosts.shared / f"{disk}.saved"))
    assert hosts.on("node1", "sh", "-c", f"rm {place}/program && cp /bin/true {place}/program").returncode == 0
    omview("resume", str(saved), "--detach")
    for node in ("node2", "node3", "home", "node2"):
        assert json.loads(omview("migrate", disk, node, "--json"))["ok"]
    hosts.on("node1", "touch", f"{place}/stop")
    wait_for(lambda: hosts.on("node1", "cat", f"{place}/result").stdout == "old\n")
