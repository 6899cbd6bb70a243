"""Every way of getting to a node with `--files home`, in a directory that only home has."""

import shlex
import subprocess

import pytest

from omcore.forwarding import fuse
from tests.support.lab.cluster import OMVIEW
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

RUN = "omview run --files home"
STEPS = """
import os, sys, time
log = open("log", "a", buffering=1)
for step in sys.argv[1:]:
    while not os.path.exists(step):
        time.sleep(0.05)
    log.write(f"{open(step).read().strip()} {open('/proc/sys/kernel/hostname').read()}")
"""
"""Waits for each of the named files, and logs its content with the name of the node."""


class Home:
    """A shell on node1, in a directory of its own disk."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.directory = cluster.on("node1", "mktemp", "-d", "-p", str(cluster.shared / "own")).stdout.strip()
        assert self.directory
        self.write("steps.py", STEPS)

    def attempt(self, script):
        return self.cluster.on("node1", "sh", "-c", f"cd {self.directory} || exit; {script}")

    def __call__(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def write(self, name, text):
        self(f"printf %s {shlex.quote(text)} >{name}.new; mv {name}.new {name}")

    def mount_small_disk(self):
        if (done := self.attempt("mkdir small && mount -t tmpfs -o size=64k small small")).returncode:
            pytest.skip(f"hosts may not mount here: {done.stderr}")

    def step(self, name):
        """Let `STEPS` take a step, and return the node on which it has done so."""
        self.write(name, name)
        wait_for(lambda: f"{name} " in self("cat log 2>/dev/null; true"))
        return self("tail -1 log").split()[1]


@pytest.fixture(scope="module")
def separate(shared):
    if not fuse.may_mount():
        pytest.skip("home's files need /dev/fuse")
    yield from lab_of_three(shared, own=(shared / "own",))


@pytest.fixture
def home(separate):
    yield Home(separate)
    separate.end_jobs()
    assert [separate.on(node, "ls", str(separate.shared / "own")).stdout for node in ("node2", "node3")] == ["", ""]


@pytest.mark.smoke
def test_a_job_that_starts_elsewhere_works_at_home_and_has_closed_its_files_at_its_end(home):
    home.write("in", "7")
    home.write("serve.py", "import socket, time; listener = socket.create_server(('127.0.0.1', 0)); time.sleep(60)")
    work = "exec 3>out; flock 3; echo $(cat in) $(uname -n) >&3; setsid python3 serve.py <&- >&- 2>&- 3>&- &"
    home(f"{RUN} --name serves --on node2 -- sh -c '{work}'")
    assert home("omview wait serves >/dev/null && flock -n out cat out") == "7 node2\n"
    assert home(f"{RUN} --on best --not node1,node2 -- sh -c 'uname -n >>out' && cat out") == "7 node2\nnode3\n"


def test_a_guest_lasts_until_its_detached_worker_has_written_at_home(home):
    work = 'setsid sh -c "until [ -e go ]; do sleep .05; done; echo late >late" >/dev/null 2>&1 &'
    home(f"{RUN} --name lasts --on node2 -- sh -c '{work}' >/dev/null 2>&1")
    assert home("touch go && omview wait lasts && cat late") == "late\n"


@pytest.mark.long
def test_a_job_that_has_started_elsewhere_keeps_its_home_s_files_when_it_moves(home):
    home(f"{RUN} -d --name moves --on node2 -- python3 steps.py a b c")
    assert home.step("a") == "node2"
    home.cluster.migrate("moves", "node3")
    assert home.step("b") == "node3"
    home.cluster.migrate("moves", "home")
    assert home.step("c") == "node1"


def test_what_a_job_has_open_is_fetched_for_its_move(home):
    home("yes unread-so-far | head -c 3000000 >data")
    home(f"{RUN} -d --name holds -- sh -c 'exec python3 steps.py a b 3<data'")
    assert home.step("a") == "node1"
    home.cluster.migrate("holds", "node2")
    cached = "find /run/omview-lab/state -path '*/home-files/*' -type f -exec cat {} + | grep -ac unread-so-far"
    wait_for(lambda: int(home.cluster.on("node2", "sh", "-c", cached).stdout) > 200_000)


def test_a_write_that_fails_late_loses_the_job_and_is_named(home):
    home.mount_small_disk()
    careless = "import os; os.write(os.open('small/out', os.O_WRONLY | os.O_CREAT), bytes(100_000))"
    done = home.attempt(f'{RUN} --on node2 -- python3 -c "{careless}"')
    assert done.returncode == 255
    assert "small/out could not be written at home: No space left on device" in done.stderr


@pytest.mark.parametrize("how", ["--each tasks", "-d --name list --each tasks && omview wait list"], ids=["fg", "kept"])
def test_each_task_sees_what_was_written_before_it_started(home, how):
    home.write("count", "0")
    home.write("tasks", "n=$(cat count); echo $((n + 1)) >count; uname -n >>nodes\n" * 8)
    home(f"{RUN} --not node1 -j 1 {how}")
    assert home("cat count") == "8\n"
    assert set(home("cat nodes").split()) <= {"node2", "node3"}


def test_among_short_tasks_only_that_one_fails_whose_write_fails_late(home):
    home.mount_small_disk()
    home.write("tasks", "true\n" * 10 + "exec 3>small/out; printf %100000s >&3; true\n" + "true\n" * 3)
    assert home.attempt(f"{RUN} --on node2 -j 1 -d --name series --each tasks && omview wait series").returncode == 1
    assert "13/14 done" in home("omview jobs --all | grep ' series '")


def test_a_queued_job_has_its_program_and_its_output_file_at_home(home):
    home.write("work", "#!/bin/sh\nuname -n\n")
    home(f"chmod +x work; {RUN} -q -d --name queued --on node3 --output said -- ./work && omview wait queued")
    assert home("cat said") == "node3\n"


def test_an_adopted_program_keeps_its_home_s_files(home):
    pid = home("setsid python3 steps.py a b </dev/null >/dev/null 2>&1 & echo $!").strip()
    assert home.step("a") == "node1"
    home(f"omview migrate --files home {pid} node2")
    assert home.step("b") == "node2"


@pytest.mark.parametrize("start", [pytest.param("node1", marks=pytest.mark.long), "node2"])
def test_a_part_works_on_home_s_files_and_its_parent_sees_them_at_its_end(home, start):
    parent = "python3 steps.py a b c & echo $! >pid; wait; cat log >seen"
    home(f"{RUN} -d --name whole --on {start} -- sh -c '{parent}'")
    assert home.step("a") == start
    home("omview migrate whole/$(cat pid) node3")
    assert home.step("b") == "node3"
    home.write("c", "c")
    assert home("omview wait whole >/dev/null && cat seen") == f"a {start}\nb node3\nc node3\n"


POOL = """
import multiprocessing, os, time

def await_go():
    while not os.path.exists("go"):
        time.sleep(0.05)

def work():
    answers = open("answers", "ab", buffering=0)
    with open("pid", "w") as file:
        print(os.getpid(), file=file)
    await_go()
    while name := asked.get():
        answers.write(open(name, "rb").read())
        answered.put(open("/proc/sys/kernel/hostname").read())

context = multiprocessing.get_context("fork")
asked, answered = context.SimpleQueue(), context.SimpleQueue()
context.Process(target=work).start()
await_go()
answers, nodes = open("answers", "rb", buffering=0), set()
for number in range(15):
    with open(f"question{number}", "w") as file:
        print(number, file=file)
    asked.put(f"question{number}")
    nodes.add(answered.get())
    assert answers.read() == b"%d\\n" % number
asked.put("")
print(*nodes, end="", file=open("nodes", "w"))
"""


@pytest.mark.parametrize("start", [pytest.param("node1", marks=pytest.mark.long), "node2"])
def test_a_worker_and_its_job_see_the_files_that_were_written_before_each_message(home, start):
    home.write("pool.py", POOL)
    home(f"{RUN} -d --name pool --on {start} -- python3 pool.py")
    wait_for(lambda: home("cat pid 2>/dev/null; true"))
    home("omview migrate pool/$(cat pid) node3")
    assert home("touch go; omview wait pool >/dev/null || omview logs pool; cat nodes") == "node3\n"


def test_a_suspended_job_resumes_elsewhere_on_its_home_s_files(home):
    home(f"{RUN} -d --name rests --on node2 -- python3 steps.py a b")
    assert home.step("a") == "node2"
    assert "rests is not suspended" in home("touch rests; ! omview resume rests --on node3 2>&1")
    home("omview suspend rests && omview resume rests --on node3")
    assert home.step("b") == "node3"


@pytest.fixture
def expendable(shared):
    if not fuse.may_mount():
        pytest.skip("home's files need /dev/fuse")
    yield from lab_of_three(shared, own=(shared / "own",))


def test_a_job_is_restarted_elsewhere_on_its_home_s_files(expendable):
    home = Home(expendable)
    home(f"{RUN} -d --name lasts --on node2 --checkpoint 1h --restart ask -- python3 steps.py a b")
    assert home.step("a") == "node2"
    home("omview checkpoint lasts")
    subprocess.run([*OMVIEW, "lab", "off", "--name", expendable.name, "node2"], check=True)
    wait_for(lambda: expendable.jobs()["lasts"]["state"] != "running")
    assert "It has moved to node3." in home("omview restore lasts --on node3 --yes 2>&1")
    assert home.step("b") == "node3"
