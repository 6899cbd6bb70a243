"""What a release has saved, suspended or begun continues after its engines were replaced by today's."""

from __future__ import annotations

import json

import pytest

from tests.released.install import NODES, install, wait_until_updated
from tests.released.unpack import LATEST, RELEASES
from tests.support.lab.cluster import SECONDS
from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("mixed")]

PROGRAM = """
import os, sys, time
name, secret = sys.argv[1], os.urandom(8).hex()
with open(name + ".log", "w", 1) as log:
    for file in (sys.stdout, log):
        print("before", secret, file=file, flush=True)
    while not os.path.exists(name + ".go"):
        time.sleep(0.02)
    for file in (sys.stdout, log):
        print("after", secret, file=file, flush=True)
sys.exit(7)
"""
WAITS = "echo {0} >>ran; echo {0} begins; until [ -e list.go ]; do sleep 0.1; done; echo {0} ends"
TASKS = ("echo 1 >>ran; echo 1 fails; exit 4", *map(WAITS.format, (2, 3, 4, 5)))
MENDED = ("echo one", "echo two; test -e mended")


def tasks(lab, name):
    return [(task["state"], task["status"]) for task in json.loads(lab.omview("node1", "tasks", name, "--json").stdout)]


def states(nodes):
    return [node["state"] for node in json.loads(nodes)]


def written(lab, name):
    return path.read_text() if (path := lab.shared / name).exists() else ""


@pytest.fixture(scope="module", params=long_except(RELEASES[2:], LATEST))  # the first two had none of this
def commit(request):
    return request.param


@pytest.fixture(scope="module")
def lab(shared, commit):
    (shared / commit).mkdir()
    yield from lab_of_three(shared / commit)


@pytest.fixture(scope="module")
def updated(lab, commit):
    """An updated lab, with a saved file, a suspended job, an ended list and, of the last release, a running one."""
    released = install(lab, commit)

    def old(*words, node="node1"):
        said = lab.on(node, "env", "-C", str(lab.shared), *released, *words)
        assert said.returncode == 0, said.stderr
        return said.stdout

    for node in NODES:
        lab.omview(node, "serve", "--stop")
    for node in NODES:
        old("serve", "--daemon", node=node)
    wait_for(lambda: states(old("nodes", "--json")) == ["up"] * 3, SECONDS)
    for name in ("saved", "suspended"):
        old("run", "-d", "--lazy", "--name", name, "--", "python3", "-c", PROGRAM, name)
    wait_for(lambda: written(lab, "saved.log") and written(lab, "suspended.log"), SECONDS)
    old("save", "saved", "saved.job")
    old("suspend", "suspended")
    (lab.shared / "short").write_text("\n".join(MENDED))
    old("run", "-d", "--name", "ended", "--each", "short")
    wait_for(lambda: states(old("tasks", "ended", "--json")) == ["done", "failed"], SECONDS)
    if commit == LATEST:
        (lab.shared / "list").write_text("\n".join(TASKS))
        old("run", "-d", "--name", "sweep", "--each", "list", "-j", "2", "--only", "node2")
        wait_for(lambda: len(written(lab, "ran").split()) == 3, SECONDS)
    for node in NODES:
        assert f"{commit} still runs" in lab.omview(node, "nodes").stderr
        assert (said := lab.omview(node, "serve", "--restart")).returncode == 0, said.stderr
    wait_until_updated(lab)
    return lab


def test_a_saved_file_resumes(updated):
    secret = written(updated, "saved.log").split()[1]
    (updated.shared / "saved.go").touch()
    said = updated.omview("node3", "resume", str(updated.shared / "saved.job"))
    assert (said.returncode, said.stdout) == (7, f"after {secret}\n"), said.stderr
    assert written(updated, "saved.log") == f"before {secret}\nafter {secret}\n"


def test_a_suspended_job_resumes(updated):
    secret = written(updated, "suspended.log").split()[1]
    assert updated.jobs()["suspended"]["state"] == "suspended"
    assert (said := updated.omview("node1", "resume", "suspended")).returncode == 0, said.stderr
    (updated.shared / "suspended.go").touch()
    assert updated.omview("node1", "wait", "suspended").returncode == 7
    whole = f"before {secret}\nafter {secret}\n"
    assert updated.omview("node1", "logs", "suspended").stdout == written(updated, "suspended.log") == whole


def test_an_ended_list_keeps_its_results_and_can_be_retried(updated):
    assert tasks(updated, "ended") == [("done", 0), ("failed", 1)]
    (updated.shared / "mended").touch()
    assert (said := updated.omview("node1", "retry", "ended")).returncode == 0, said.stderr
    assert updated.omview("node1", "wait", "ended").returncode == 0
    assert updated.omview("node1", "logs", "ended").stdout == "one\ntwo\n"


def test_a_list_continues_and_runs_each_task_once(updated, commit):
    if commit != LATEST:
        pytest.skip("running jobs outlive only an update from the last release")
    assert tasks(updated, "sweep") == [("failed", 4), *[("running", None)] * 2, *[("waiting", None)] * 2]
    (updated.shared / "list.go").touch()
    updated.omview("node1", "wait", "sweep")
    assert tasks(updated, "sweep") == [("failed", 4), *[("done", 0)] * 4]
    assert sorted(written(updated, "ran").split()) == list("12345")
    expected = "1 fails\n" + "".join(f"{number} begins\n{number} ends\n" for number in (2, 3, 4, 5))
    assert updated.omview("node1", "logs", "sweep").stdout == expected
