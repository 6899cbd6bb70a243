"""After a power cut at a random moment, programs resume unasked and leave the same files as a plain run."""

import os
import random
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.lab.cluster import OMVIEW
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.xdist_group("restarts"),
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="file calls are trapped on x86-64 only"),
]

PROGRAMS = Path(__file__).parent / "programs/restarts"
IN_PYTHON = """appended_table tables_with_made_up_names records_in_an_open_file records_in_a_reopened_file rotated_log
database last_two_weights own_restart_file""".split()
IN_SHELL = "directory_for_each_cycle compressed_output among_many_files table_outside large_state".split()
IN_FORTRAN = ["frame_for_each_step", "appended_rows"]
SEED = int(os.environ.get("OMVIEW_TEST_SEED", "0"))


@pytest.fixture(scope="module")
def lab(shared):
    yield from lab_of_three(shared)


@pytest.fixture(params=["local", "cached"])
def place(lab, request):
    if (top := lab.shared if request.param == "local" else lab.mounted) is None:
        pytest.skip("a cached directory needs FUSE")
    (made := top / request.node.originalname).mkdir()
    yield made
    lab.end_jobs()


def python(habit, name):
    return [sys.executable, "-S", str(PROGRAMS / "habits.py"), habit, name]


def contents(top):
    paths = (path for path in top.rglob("*") if not path.is_dir())
    return {str(one.relative_to(top)): os.readlink(one) if one.is_symlink() else one.read_bytes() for one in paths}


def assert_as_without_a_cut(lab, place, jobs):
    """`jobs` has for each name the node, the directory below `place`, and the command.  node2 loses its power."""
    scratch = lab.shared / f"{place.parent.name}-{place.name}"
    signs, plain = scratch / "signs", scratch / "plain"
    signs.mkdir(parents=True)
    restored = lab.omview("node1", "audit", "-n", "100000", "--json").stdout.count('"restored"')
    for name, (node, directory, command) in jobs.items():
        (place / directory).mkdir(parents=True, exist_ok=True)
        options = "-d", "--no-tty", "--checkpoint", "1h", "--on", node, "--name", name
        started = lab.on(
            "node1", "env", "-C", str(place / directory), f"SIGNS={signs}", "omview", "run", *options, *command
        )
        assert started.returncode == 0, started.stderr
    wait_for(lambda: all(lab.jobs()[name]["checkpoints"]["age_s"] is not None for name in jobs), 300)
    (signs / "go").touch()
    chance = random.Random(f"{SEED} {place.name}")
    for name in chance.sample(sorted(jobs), 3):  # these get a checkpoint in the middle of their work
        lab.omview("node1", "checkpoint", name)
    time.sleep(chance.uniform(1, 4))
    subprocess.run([*OMVIEW, "lab", "off", "--name", lab.name, "node2"], check=True)
    (signs / "hurry").touch()
    subprocess.run(lab.words("node2", "omview", "serve", "--daemon"), check=True)

    def waiting():
        return {name: job["note"] for name, job in lab.jobs().items() if name in jobs and job["state"] != "ended"}

    wait_for(lambda: all("since the checkpoint" in (note or "") for note in waiting().values()), 400)
    assert waiting() == {}
    audit = lab.omview("node1", "audit", "-n", "100000", "--json").stdout
    for name, (_, directory, command) in jobs.items():
        (plain / directory).mkdir(parents=True, exist_ok=True)
        said = subprocess.check_output(
            command, cwd=plain / directory, env=os.environ | {"SIGNS": str(signs)}, text=True
        )
        assert (name, lab.jobs()[name]["status"], lab.omview("node1", "logs", name).stdout) == (name, 0, said)
    assert audit.count('"restored"') - restored == sum(node == "node2" for node, _, _ in jobs.values())
    got, right = contents(place), contents(plain)
    assert sorted(name for name in got | right if got.get(name) != right.get(name)) == []


def test_programs_of_many_habits(lab, place):
    commands = {habit: python(habit, "result") for habit in IN_PYTHON}
    commands |= {habit: ["sh", str(PROGRAMS / "habits.sh"), habit] for habit in IN_SHELL}
    if shutil.which("gfortran"):
        subprocess.run(["gfortran", "-o", built := lab.shared / "habits", PROGRAMS / "habits.f90"], check=True)
        commands |= {habit: [str(built), habit] for habit in IN_FORTRAN}
    tag = "c" if place.parent == lab.mounted else "l"
    assert_as_without_a_cut(
        lab, place, {f"{tag}-{name}": ("node2", f"{name}/run", one) for name, one in commands.items()}
    )


def test_a_sweep_in_one_directory_of_which_half_loses_its_power(lab, place):
    names = [f"{'c' if place.parent == lab.mounted else 'l'}-sweep{number}" for number in range(8)]
    jobs = {name: (f"node{2 + at % 2}", ".", python("one_of_a_sweep", name)) for at, name in enumerate(names)}
    assert_as_without_a_cut(lab, place, jobs)
