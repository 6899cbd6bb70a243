"""Scenes of the file service with a fast program at home, other kinds of disk, and things that fail.

They run like those of `file_service.py`.
"""

import errno
import os
import subprocess
import sys

from omcore.host.linux import syscalls
from tests.support.scenes.file_service import Node, main, sh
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


if __name__ == "__main__":
    main(sys.argv[1:], FAULTS)
