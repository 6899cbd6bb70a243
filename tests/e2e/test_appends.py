"""Tasks and jobs that append to one file lose no line, on hosts that cache a network disk and have a /tmp each."""

import os

import pytest

from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]


@pytest.fixture(scope="module")
def typed(shared):
    (cached := shared / "cached-appends").mkdir()
    for cluster in lab_of_three(shared, cached=str(cached)):
        yield lambda line, cluster=cluster: cluster.on("node1", "sh", "-c", f"cd {cached}; {line}", timeout=180)


@pytest.mark.parametrize("file", ["table", "/tmp/table"])
def test_tasks_on_several_nodes_append_through_home(typed, file):
    done = typed(f"seq 24 | omview run -j 6 --each - -- 'sleep 0.2; echo {{}} $(hostname) >>{file}' && cat {file}*")
    assert "get their files through node1" in done.stderr
    rows = [line.split() for line in done.stdout.splitlines()]
    assert sorted(int(number) for number, _ in rows) == list(range(1, 25))
    assert len({node for _, node in rows}) > 1


@pytest.mark.parametrize(("options", "file"), [("", "/dev/shm/table"), ("--files check", "checked")])
def test_a_list_stays_on_one_node_if_home_cannot_serve_the_file(typed, options, file):
    done = typed(
        f"seq 6 | omview run {options} --each - -- 'sleep 0.2; hostname >>{file}; : {{}}'; cat {file}*; rm {file}"
    )
    assert ("stay on node1" in done.stderr, done.stdout) == (True, "node1\n" * 6)


@pytest.mark.parametrize("returns", [False, True])
def test_a_conflict_in_tmp_fails_the_task_and_wait_names_it(typed, returns, shared):
    name, gates = f"both{returns:d}", shared / f"both{returns:d}"
    line = f"echo up; until test -e {gates}.go; do sleep 0.1; done; echo task >>/tmp/{name}; echo wrote"
    line += f"; until test -e {gates}.end; do sleep 0.1; done"
    typed(f"echo '{line}' | omview run -d --on node1 --name {name} --each -")
    wait_for(lambda: "up" in typed(f"omview logs {name}.1").stdout)
    move = f"omview migrate --files check {name}.1 node2"
    assert typed(f"{move} && echo home >>/tmp/{name} && touch {gates}.go").returncode == 0
    wait_for(lambda: "wrote" in typed(f"omview logs {name}.1").stdout)
    done = typed(f"omview migrate {name}.1 home; " * returns + f"touch {gates}.end; omview wait {name}")
    assert done.returncode == 1
    assert f"task 1: /tmp/{name} is here too" in " ".join(done.stderr.split())
    assert typed(f"cat /tmp/{name} /tmp/{name}.home").stdout == "task\nhome\n"


def test_separate_jobs_on_two_nodes_append_through_home(typed):
    adds = "exec 3>>rows; touch $0; until test -e node2 -a -e node3; do ls >/dev/null; sleep 0.1; done; seq 20 >&3"
    both = f"for node in node2 node3; do omview run --on $node -- sh -c '{adds}' $node & done; wait"
    assert sorted(map(int, typed(f"{both}; cat rows").stdout.split())) == sorted([*range(1, 21)] * 2)


def test_jobs_on_two_nodes_append_their_outputs_through_home(typed):
    typed("echo 'touch $1.up; until test -e node2.up -a -e node3.up; do ls >/dev/null; sleep 0.1; done; seq 20' >adds")
    both = "for node in node2 node3; do omview run --on $node -- sh adds $node >>outputs & done; wait"
    assert sorted(map(int, typed(f"{both}; cat outputs").stdout.split())) == sorted([*range(1, 21)] * 2)


def test_a_job_does_not_leave_a_log_that_another_has_open_unasked(typed):
    typed("echo 'exec 3>>common; echo up; exec sleep 600' >writes")
    for name in ("first", "second"):
        typed(f"omview run -d --name {name} -- sh writes")
        wait_for(lambda name=name: "up" in typed(f"omview logs {name}").stdout)
    assert "overwrite each other's lines" in " ".join(typed("omview migrate first node2").stderr.split())
    assert typed("omview kill second; omview wait second; omview migrate first node2").returncode == 0
    typed("omview kill first")
