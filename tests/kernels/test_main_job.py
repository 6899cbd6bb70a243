"""What omview is for, typed as commands in a lab of two.  `make test-kernels` runs this on each kernel."""

import os
import platform
import shutil
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import pytest

from omcore.errors import LabError
from omcore.forwarding import fuse
from omcore.host.criu import find_criu
from omcore.host.linux import kernel
from omcore.setup import lab
from tests.support.lab.cluster import OMVIEW, SECONDS, Cluster
from tests.support.waiting import wait_for

SAVED = os.environ.get("OMVIEW_TEST_SAVED")
"""A directory that outlives the machine, for saved jobs that the other kernels must resume."""

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.skipif(find_criu() is None, reason="no CRIU: make criu")]

HOLDER = """
import hashlib, mmap, os, select, signal, socket, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
heap, shared = os.urandom(1 << 20), mmap.mmap(-1, 4096)
shared[:] = heap[:4096]
(unread, written), (near, far), counter, waits = os.pipe(), socket.socketpair(), os.eventfd(7), select.epoll()
waits.register(counter, select.EPOLLIN)
def echo():
    while True:
        far.send(far.recv(9))
threading.Thread(target=echo, daemon=True).start()
def state():
    os.write(written, kept := os.read(unread, 9))
    os.eventfd_write(counter, count := os.eventfd_read(counter))
    near.send(b"echo")
    return hashlib.sha256(heap).digest(), shared[:], kept, count, near.recv(9), waits.poll(0)
os.write(written, b"unread")
first, before = state(), time.monotonic()
print("ready", flush=True)
for number in range(1, 99):
    signal.sigwait([signal.SIGUSR1])
    exact = state() == first and before < (before := time.monotonic()) and time.time() > 1e9
    print(number, "exact" if exact else "DAMAGED", os.uname().nodename, flush=True)
"""
"""Holds the usual things.  At each SIGUSR1 it counts, and says whether it has them all and where it runs."""

POOL = """
import multiprocessing, os, time
def task(number):
    parent, used = os.getppid(), time.process_time()
    print(os.getpid(), flush=True)
    while os.uname().nodename == "node1":
        time.sleep(0.1)
    os.kill(parent, 0)
    assert os.getppid() == parent and time.process_time() > used
    return number * number, os.uname().nodename
with multiprocessing.get_context("fork").Pool(1) as pool:
    print(*pool.apply(task, [7]))
"""

CHILD = """
import os, time
print(os.getpid(), flush=True)
while os.uname().nodename == "node1":
    time.sleep(0.1)
os._exit(5)
"""


@pytest.fixture(scope="module")
def two():
    name = f"kernel-{uuid.uuid4().hex[:8]}"
    try:
        lab.up(name, 2, varied=True)
    except LabError as error:
        if SAVED or not ("user namespaces" in error.text or "iproute2" in error.hint):
            raise
        pytest.skip(error.text)
    with tempfile.TemporaryDirectory(prefix=".omview-test-", dir=Path.home()) as shared:
        made = Cluster(name, Path(shared))
        try:
            yield made
        finally:
            made.close()
            lab.down(name)


def typed(two, *words, node="node1"):
    done = two.on(node, "omview", *map(str, words))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def lines(two, job, count):
    """Wait until the job has printed this many lines, and return them."""

    def printed():
        return typed(two, "logs", job).splitlines()

    wait_for(lambda: len(printed()) >= count, SECONDS, printed)
    return printed()


def start(two, *command, options=()):
    """Return the job's id and its first line.  It works in /, which every boot has."""
    job = typed(two, "run", "-d", *options, "--", "env", "--chdir=/", *command).split()[0]
    return job, lines(two, job, 1)[0]


def holder(two, *options):
    return start(two, sys.executable, "-S", "-c", HOLDER, options=options)[0]


def answer(two, job):
    count = len(lines(two, job, 0))
    typed(two, "kill", "-s", "USR1", job)
    return lines(two, job, count + 1)[-1]


def answer_of_resumed(two, job):
    """Its log lacks what it printed before it was saved, so `logs` fails, also while the log is empty."""
    assert two.omview("node1", "logs", job).returncode == 1
    typed(two, "kill", "-s", "USR1", job)
    wait_for(lambda: two.omview("node1", "logs", job).stdout.endswith("\n"), SECONDS)
    done = two.omview("node1", "logs", job)
    assert (done.returncode, "were not kept here" in done.stderr) == (1, True), done.stderr
    return done.stdout.strip()


@pytest.fixture(autouse=True)
def _no_jobs_left(two):
    yield
    two.end_jobs()


def test_doctor_finds_nothing_bad(two):
    assert "a program was saved and restored" in typed(two, "doctor")


def test_a_job_moves_and_comes_back_verified(two):
    job = holder(two)
    typed(two, "migrate", job, "node2")
    assert answer(two, job) == "1 exact node2"
    typed(two, "migrate", job, "home", "--verify")
    assert answer(two, job) == "2 exact node1"


def test_the_next_reader_of_an_input_goes_on_where_the_job_has_stopped(two):
    (two.shared / "cases").write_text("1\n2\n3\n")
    script = f"{{ omview run --on node2 -- sh -c 'read a; echo got $a'; cat; }} <{two.shared}/cases"
    done = two.on("node1", "sh", "-c", script)
    assert (done.stdout, done.returncode) == ("got 1\n2\n3\n", 0), done.stderr


def test_a_child_leaves_as_a_part_and_its_parent_gets_its_status(two):
    job, child = start(two, "sh", "-c", '"$@"; echo $?', "-", sys.executable, "-S", "-c", CHILD)
    typed(two, "migrate", f"{job}/{child}", "node2")
    assert lines(two, job, 2)[1] == "5"


@pytest.mark.skipif(not (SAVED or fuse.may_mount()), reason="workers need /dev/fuse")
def test_the_worker_of_a_pool_works_on_another_node(two):
    job, worker = start(two, sys.executable, "-S", "-c", POOL)
    typed(two, "migrate", f"{job}/{worker}", "node2")
    assert lines(two, job, 2)[1] == "49 node2"


def test_a_saved_job_resumes(two):
    job, file = holder(two), two.shared / f"{platform.release()}.saved"
    assert answer(two, job) == "1 exact node1"
    typed(two, "save", job, file)
    if SAVED:
        os.makedirs(SAVED, exist_ok=True)
        shutil.copy(file, SAVED)
    assert answer_of_resumed(two, typed(two, "resume", "-d", file, node="node1").split()[0]) == "2 exact node1"


OTHERS = [file for file in sorted(Path(SAVED).glob("*.saved")) if file.stem != platform.release()] if SAVED else []


@(
    pytest.mark.parametrize("file", OTHERS, ids=lambda file: file.stem)
    if OTHERS
    else pytest.mark.skip(reason="no other kernel has saved a job")
)
def test_a_job_saved_under_another_kernel_resumes_or_an_older_kernel_refuses_it(two, file):
    copy = two.shared / file.name
    shutil.copyfile(file, copy)
    copy.chmod(0o600)
    done = two.omview("node1", "resume", "-d", str(copy))
    if done.returncode and kernel.version_of(file.stem) > kernel.VERSION:
        assert not two.living()
        assert "kernel" in done.stderr
        pytest.skip(f"refused: {done.stderr}")
    assert done.returncode == 0, done.stderr
    assert answer_of_resumed(two, done.stdout.split()[0]) == "2 exact node1"


@pytest.mark.long
def test_a_job_restarts_from_its_checkpoint_after_a_power_failure(two):
    job = holder(two, "--checkpoint", "1h", "--name", "kept")
    typed(two, "migrate", job, "node2")
    assert answer(two, job) == "1 exact node2"
    typed(two, "checkpoint", job)
    wait_for(lambda: two.jobs()["kept"]["pid"], SECONDS)
    before = two.jobs()["kept"]["pid"]
    subprocess.run([*OMVIEW, "lab", "off", "--name", two.name, "node2"], check=True)
    subprocess.run(two.words("node2", "omview", "serve", "--daemon"), check=True)
    wait_for(lambda: two.until("kept", state="running")["pid"] not in (0, before), SECONDS)  # 0: not reported yet
    assert answer(two, job).startswith("2 exact")


CLOSING = """
echo 0 >state; echo ready
for step in $(seq 8); do
    [ $step != 3 ] || until [ -e ../go ]; do sleep 0.5; done
    [ $step != 7 ] || until [ -e ../end ]; do sleep 0.5; done
    echo $step >>table; mkdir step$step; rm -rf step$((step - 2)); echo $(($(cat state) + 1)) >next; mv next state
done
echo $(cat table state) *
"""


@pytest.mark.long
def test_a_restart_undoes_what_the_job_did_to_files_that_it_has_closed(two):
    (place := two.shared / "closing/run").mkdir(parents=True)
    options = "-d", "--no-tty", "--on", "node2", "--checkpoint", "1h", "--name", "closing"
    typed(two, "run", *options, "--", "sh", "-ec", f"cd {place}; {CLOSING}")
    wait_for((place / "step2").exists, SECONDS)
    typed(two, "checkpoint", "closing")
    (place.parent / "go").touch()
    wait_for((place / "step6").exists, SECONDS)
    subprocess.run([*OMVIEW, "lab", "off", "--name", two.name, "node2"], check=True)
    (place.parent / "end").touch()
    subprocess.run(two.words("node2", "omview", "serve", "--daemon"), check=True)
    wait_for(lambda: two.jobs()["closing"]["state"] == "ended", 3 * SECONDS)
    assert two.omview("node1", "logs", "closing").stdout == "ready\n1 2 3 4 5 6 7 8 8 state step7 step8 table\n"
