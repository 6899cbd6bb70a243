"""Real jobs take the random turns of `tests/support/scenes/file_turns.py`, while they move, and by their ends."""

import os
import random
import shlex
import subprocess
import sys

import pytest

from tests.support.lab.making import lab_of_three
from tests.support.scenes import file_turns
from tests.support.scenes.file_turns import MOST_S, SEED, TURNS, WAYS
from tests.support.tiers import long_except

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(2 * MOST_S),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]

NODES = ("node1", "node2", "node3")
PLANT = "import runpy, sys; runpy.run_path(sys.argv[1])['plant'](sys.argv[2])"


@pytest.fixture(scope="module")
def hosts(shared):
    yield from lab_of_three(shared, own=(shared / "own",))


@pytest.fixture
def player(hosts, request):
    """The command of a player.  Only node1 has the tree, and all hosts share the model."""
    tree, model = hosts.shared / "own" / request.node.name / "tree", hosts.shared / request.node.name
    assert hosts.on("node1", sys.executable, "-c", PLANT, file_turns.__file__, str(tree)).returncode == 0
    file_turns.plant(model)
    settings = f"OMVIEW_TEST_SEED={SEED}"
    yield lambda name, *more: (
        "env",
        settings,
        sys.executable,
        "-IS",
        file_turns.__file__,
        name,
        str(tree),
        str(model),
        *more,
    )
    hosts.end_jobs()


@pytest.mark.parametrize("way", long_except(WAYS, "mkdir"))
def test_jobs_that_move_have_the_results_of_the_model(hosts, player, way):
    end, dice = hosts.shared / f"end-{way}", random.Random(SEED)
    places = {"first": "node2", "second": "node3"}
    programs = [subprocess.Popen(hosts.words("node1", *player("home", way, str(end))), stdout=-1, stderr=-1)]
    programs += [
        hosts.start("node1", "-q", "--name", job, "--on", places[job], "--", *player(job, way, str(end)))
        for job in places
    ]
    try:
        assert [one.stdout.readline() for one in programs] == [b"playing\n"] * 3
        moves = 0
        while moves < TURNS // 4 and all(one.poll() is None for one in programs):
            job = dice.choice(list(places))
            node = dice.choice([node for node in NODES if node != places[job]])
            if hosts.omview("node1", "migrate", "--yes", job, node).returncode == 0:  # a lock may be in the way
                places[job], moves = node, moves + 1
    finally:
        end.touch()
    for one in sorted(programs, key=lambda one: one.poll() is None):  # a player that has failed may still have the turn
        errors = one.communicate()[1].decode()
        assert one.returncode == 0, errors


def test_a_task_sees_all_that_was_done_before_its_start_and_home_all_before_its_end(hosts, player):
    dice = random.Random(SEED)
    lines = []
    for turn in range(TURNS):
        node = dice.choice(NODES)
        start = () if node == "node1" else ("omview", "run", "-q", "--on", node, "--")
        lines.append(shlex.join((*start, *player(f"turn-{turn}"))))
    (script := hosts.shared / "turns").write_text("\n".join(lines))
    done = hosts.on("node1", "sh", "-e", str(script), timeout=MOST_S)
    assert done.returncode == 0, done.stderr
