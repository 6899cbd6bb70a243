"""Tasks and jobs that append to one file lose no line, on hosts that cache a network disk and have a /tmp each."""

import os
import sys

import pytest

from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except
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
    rows = [line.split() for line in done.stdout.splitlines()]
    assert sorted(int(number) for number, _ in rows) == list(range(1, 25))
    assert len({node for _, node in rows}) > 1


ADDS = """
import os, sys, time
with open("results", "a", buffering=1) as table:
    open(f"{sys.argv[1]}.opened", "w").close()
    while len([name for name in os.listdir() if name.endswith(".opened")]) < 3:
        time.sleep(0.05)
    for number in range(20):
        print(os.uname().nodename, number, file=table)
"""


def test_programs_on_three_nodes_lose_no_row(typed, shared):
    (shared / "adds.py").write_text(ADDS)
    each = f"omview run --on $node -- {sys.executable} {shared}/adds.py $node"
    rows = typed(f"for node in node1 node2 node3; do {each} & done; wait; cat results").stdout.splitlines()
    assert sorted(rows) == sorted(f"node{node} {number}" for node in (1, 2, 3) for number in range(20))


CHANGES = """
umask 027; mkdir d; echo 1 >>d/log; stat -c %a d/log; cat d/log
mv d/log d/old; echo 2 >>d/log; ln d/log d/link; echo 3 >>d/link; cat d/old d/log
sed -i s/3/4/ d/link; echo 5 >>d/link; mv d e; cat e/link; echo 6 >e/link; echo 7 >>e/link; cat e/link
for number in $(seq 70); do echo $number >>e/$number; done; cat e/70; stat -c %d . e/../e/old | uniq | wc -l
echo 8 >>/dev/stdout; rm -r e; ls
"""


def test_a_job_changes_its_appended_files_as_at_home_and_stays_away(typed, shared):
    (shared / "changes.sh").write_text(CHANGES)
    plain = typed(f"mkdir plain; cd plain; sh -e {shared}/changes.sh").stdout
    away = typed(f"mkdir away; cd away; omview run --on node2 -- sh -ec '. {shared}/changes.sh; uname -n'")
    assert (away.stdout, away.stderr) == (f"{plain}node2\n", "")


RETURNS = {
    "it renames an open log": "exec 3>>log; mv log old; echo row >&3; cat old",
    "it reads the file already": "touch log; exec 3<log; echo row >>log; cat <&3",
    "it creates a file that it may not write": "umask 222; echo row >>log; cat log",
    "it is in memory": "echo row >>/dev/shm/rows; cat /dev/shm/rows; rm /dev/shm/rows",
}


@pytest.mark.parametrize("case", long_except(RETURNS, "it renames an open log"))
def test_a_job_returns_where_home_cannot_serve_the_file(typed, case):
    done = typed(f"cd $(mktemp -d -p .); omview run --on node2 -- sh -ec '{RETURNS[case]}; uname -n'")
    assert done.stdout == "row\nnode1\n", done.stderr


def test_tasks_that_append_in_dev_shm_lose_no_row(typed):
    done = typed("seq 6 | omview run --each - -- 'sleep 0.2; hostname >>/dev/shm/table; : {}' && cat /dev/shm/table")
    assert done.stdout == "node1\n" * 6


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
    if returns:
        refusal = " ".join(typed(f"omview migrate {name}.1 home").stderr.split())
        assert f"another program has changed /tmp/{name}" in refusal
    done = typed(f"touch {gates}.end; omview wait {name}")
    assert done.returncode == 1
    assert f"task 1: /tmp/{name} was written both" in " ".join(done.stderr.split())
    kept = f"$(dirname /var/tmp/omview-kept-*/tmp/{name})"
    assert typed(f"cat /tmp/{name} {kept}/{name}; rm -r $(dirname {kept})").stdout == "home\ntask\n"


def test_separate_jobs_on_two_nodes_append_through_home(typed):
    adds = "exec 3>>rows; touch $0; until test -e node2 -a -e node3; do ls >/dev/null; sleep 0.1; done; seq 20 >&3"
    both = f"for node in node2 node3; do omview run --on $node -- sh -c '{adds}' $node & done; wait"
    assert sorted(map(int, typed(f"{both}; cat rows").stdout.split())) == sorted([*range(1, 21)] * 2)


def test_jobs_on_two_nodes_append_their_outputs_through_home(typed):
    typed("echo 'touch $1.up; until test -e node2.up -a -e node3.up; do ls >/dev/null; sleep 0.1; done; seq 20' >adds")
    both = "for node in node2 node3; do omview run --on $node -- sh adds $node >>outputs & done; wait"
    assert sorted(map(int, typed(f"{both}; cat outputs").stdout.split())) == sorted([*range(1, 21)] * 2)


def test_a_log_that_home_also_appends_to_loses_neither_rows_nor_its_lock_in_moves(typed, shared):
    step = f"until rm {shared}/step 2>&-; do sleep 0.05; done; flock -s 3; echo job >&3; echo $n"
    typed(f"omview run -d --name tours -- sh -c 'exec 3>>common; echo 0; for n in 1 2 3; do {step}; done'")
    wait_for(lambda: typed("omview logs tours").stdout)
    for number, node in enumerate(("node2", "node3", "node2"), 1):
        moved = typed(f"omview migrate tours {node}")
        assert moved.returncode == 0, moved.stderr
        assert typed("flock -n common true").returncode == (number > 1)
        typed(f"echo home >>common; touch {shared}/step")
        wait_for(lambda number=number: str(number) in typed("omview logs tours").stdout)
    assert typed("omview wait tours >&2; cat common").stdout == "home\njob\n" * 3


def test_an_output_that_the_start_has_emptied_needs_no_home(typed):
    typed("omview run -d --name plain --output out -- sh -c 'echo up; exec sleep 600'")
    wait_for(lambda: "up" in typed("cat out").stdout)
    assert "own_files" in typed("omview can-move plain --to node2 --json").stdout
    assert typed("omview migrate plain node2").returncode == 0
    assert "/out " not in typed("cat /proc/$(pgrep -xf 'sleep 600')/mountinfo").stdout
    typed("omview kill plain")
