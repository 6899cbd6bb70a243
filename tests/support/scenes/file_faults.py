"""Scenes of the file service with a fast program at home, other kinds of disk, and things that fail.

They run like those of `file_service.py`.
"""

import contextlib
import errno
import os
import subprocess
import sys
import time

from omcore.files.service.view.order import LONG_TERM_S
from omcore.host.linux import syscalls
from tests.support.scenes.file_service import Node, age, main, sh
from tests.support.scenes.file_traps import error_of, server_stopped
from tests.support.waiting import wait_for

FAULTS = {}


def scene(function):
    FAULTS[function.__name__] = function


def python(script, where):
    """Start a script, and return it when it has printed its first line."""
    words = [sys.executable, "-ISc", f"import os\n{script}"]
    job = subprocess.Popen(words, cwd=where, stdin=-1, stdout=-1, stderr=subprocess.STDOUT, text=True)
    assert job.stdout.readline() == "\n"
    return job


def let_continue(job):
    os.write(job.stdin.fileno(), b"\n")


def waits(node, job):
    return job.pid in node.view.standing(node.door.grant).waiting


def fill_disk(home):
    syscalls.mount("small", str(home), "tmpfs", 0, "size=64k")
    sh("echo precious >old; cat /dev/zero >ballast || :", home)


@scene
def a_write_that_fails_late_ends_its_job_before_that_replaces_a_file(home, a, b):
    fill_disk(home)
    node = Node("replacing")
    subprocess.run(["sh", "-c", "echo better >new && mv new old"], cwd=node(home), capture_output=True)
    assert (home / "old").read_text() == "precious\n"
    assert f"{home}/new could not be written at home: No space left" in node.barrier().lost


@scene
def nothing_is_destroyed_while_a_write_is_unanswered(home, a, b):
    fill_disk(home)
    for name, destroy in {
        "rename": "os.rename('new', 'old')",
        "remove": "os.remove('old')",
        "open": "os.open('old', os.O_WRONLY | os.O_TRUNC)",
        "truncate": "os.ftruncate(old, 0)",
        "punch": "libc.fallocate(old, 3, ctypes.c_long(0), ctypes.c_long(9))",
    }.items():
        node = Node(f"destroying-{name}")
        prepare = "import ctypes; libc = ctypes.CDLL(None); new, old = os.open('new', 65), os.open('old', 1)"
        job = python(f"{prepare}; print(flush=True); input(); os.write(new, b'x'); {destroy}", node(home))
        with server_stopped():
            let_continue(job)
            wait_for(lambda: waits(node, job))  # noqa: B023
        job.communicate()
        assert (home / "old").read_text() == "precious\n", name
        assert "No space left" in node.barrier().lost, name


@scene
def a_write_that_waits_for_home_gets_its_error_and_the_job_continues(home, a, b):
    fill_disk(home)
    node = Node("synchronous")
    fd = os.open(node(home / "new"), os.O_WRONLY | os.O_CREAT | os.O_SYNC)
    assert error_of(os.write, fd, b"x") == errno.ENOSPC
    node(home / "ballast").unlink()
    wait_for(lambda: os.statvfs(home).f_bavail)
    os.write(fd, b"y"), os.close(fd)
    assert (node.barrier().lost, (home / "new").read_text()) == ("", "y")


TAKING_TURNS = """
print(flush=True), input()
os.readlink("current"), os.path.exists("result"), print(flush=True), input()
os.readlink("current"), os.mkdir("lock")
print(os.readlink("current"), os.path.exists("result"), flush=True)
"""


def starve_notices(node, job):
    """Let a view's other threads run only while a job sleeps, as on a busy machine."""
    core = {min(os.sched_getaffinity(0))}
    os.sched_setaffinity(job.pid, core)
    for thread in set(map(int, os.listdir(f"/proc/{node.view.pid()}/task"))) - {node.view.pid()}:
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(thread, core)
            os.sched_setscheduler(thread, os.SCHED_IDLE, os.sched_param(0))


def seen_after_lock(node, place, change):
    """Return what a job sees of a change that home makes while the job's mkdir() is under way."""
    sh("ln -s old current; touch first", place)
    node(place / "first").stat(), (place / "first").unlink(), node.barrier()  # which starts the thread for notices
    if place.name == "old":
        age()
        node.barrier(), os.listdir(node(place))
    job = python(TAKING_TURNS, node(place))
    starve_notices(node, job)
    let_continue(job), job.stdout.readline()
    with server_stopped():
        let_continue(job)
        wait_for(lambda: waits(node, job))
        sh(change, place)
    return job.communicate()[0].split()


@scene
def after_a_lock_by_name_a_job_sees_no_older_name(home, a, b):
    changes = {"ln -sfn new current": ["new", "False"], "touch result": ["old", "True"]}
    for number, (change, right) in enumerate(changes.items()):
        for kind in ("young", "old"):
            (place := home / str(number) / kind).mkdir(parents=True)
            assert seen_after_lock(Node(f"turn-{number}-{kind}"), place, change) == right, (change, kind)


@scene
def a_name_whose_term_is_over_costs_no_trip_and_stays_in_place_also_if_a_lost_job_asks(home, a, b):
    sh("mkdir d; echo 1 >d/f", home)
    age()
    node = Node("terms")
    with node(home / "d/f").open() as file:
        assert file.read() == "1\n"
        for is_lost in (False, True):
            if is_lost:
                node.view.abandon(node.door.grant)
            with server_stopped():
                over = time.monotonic() + LONG_TERM_S + 0.1
                wait_for(lambda: os.close(os.open(node(home / "d/f"), os.O_PATH)) or time.monotonic() > over)  # noqa: B023
            assert os.readlink(f"/proc/self/fd/{file.fileno()}") == str(node(home / "d/f"))


if __name__ == "__main__":
    main(sys.argv[1:], FAULTS)
