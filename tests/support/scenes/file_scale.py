"""Scenes of the file service with many nodes, tasks and files.  They run like those of `file_service.py`."""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

from omcore.files.service import wire
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.proc import tree
from omcore.shim import view_calls
from tests.support.scenes.file_service import BASE, SERVER, Node, age, main, server_pid, sh, signal_server, view_for

SCALE = {}
FILES = int(os.environ.get("OMVIEW_TEST_FILES", "30000"))


def scene(function):
    SCALE[function.__name__] = function


@scene
def eight_nodes_that_start_a_hundred_tasks_fetch_each_file_once(home, a, b):
    sh("for n in $(seq 60); do seq $n 999 >$n.py; done; head -c 3M /dev/urandom >big; cp /bin/cksum .", home)
    age()
    work, nodes = "./cksum big *.py", [Node(f"node{number}") for number in range(8)]
    gate, opener = os.pipe()
    words = ["sh", "-c", f"read go; {work}"]
    tasks = [subprocess.Popen(words, cwd=nodes[n % 8](home), stdin=gate, stdout=-1, text=True) for n in range(100)]
    os.close(opener)
    SERVER.grant("meanwhile", (0, 1), "ninth", BASE / "lease-ninth", "127.0.0.1")  # all that an engine does for a task
    assert {task.communicate()[0] for task in tasks} == {sh(work, home)}
    size = sum(path.stat().st_size for path in home.iterdir())
    assert [node.view.counts().fetched_bytes for node in nodes] == [size] * 8


@scene
def many_mounts_leave_the_user_inotify_and_the_one_in_use_is_watched(home, a, b):
    Path("/proc/sys/user/max_inotify_instances").write_text("32")
    signal_server(signal.SIGKILL), SERVER.review()
    for number in range(40):
        (home / str(number)).mkdir()
        syscalls.mount("disk", f"{home}/{number}", "tmpfs")
    (home / "9/f").write_text("old")
    age()
    node = Node("mounting")
    assert node(home / "9/f").read_text() == "old"
    before = node.view.counts().requests
    assert (node(home / "9/f").read_text(), node.view.counts().requests) == ("old", before)
    (home / "8/new").touch()
    node.barrier()
    assert node(home / "8").stat().st_mtime_ns == (home / "8").stat().st_mtime_ns
    for fd in [syscalls.inotify() for _ in range(16)]:
        os.close(fd)
    for number in range(40):
        syscalls.unmount(f"{home}/{number}")


@scene
def memory_stays_level_in_a_large_tree(home, a, b):
    """Without a limit, each file would take about a kilobyte on either side."""
    for number in range(FILES):
        if not number % 100:
            (directory := home / f"{number * 3 // FILES}/{number}").mkdir(parents=True)
        os.mknod(f"{directory}/{number}")
    age()
    node, sizes = Node("walker", most_files=FILES // 20), []
    for third in "012":
        assert sh(f"find {third} -type f", node(home)).count("\n") >= FILES // 3 - 100
        node.barrier()
        sizes.append([procfs.bytes_in(procfs.status(pid), "RssAnon") for pid in (node.view.pid(), server_pid())])
    grown = [last - first for first, last in zip(sizes[0], sizes[-1], strict=True)]
    assert max(grown) < FILES * 100, sizes


@scene
def a_large_directory_costs_few_trips_in_any_order_and_little_for_few_files(home, a, b):
    count = wire.MOST_NAMES + 500
    for number in range(count):
        (home / f"{number}.txt").write_text(f"{number}.txt")
    age()
    listed = os.listdir(home)
    shuffled = random.Random(1).sample(listed, count)

    def read(node, names):
        node(home).stat()
        before = node.view.counts()
        assert [node(home / name).read_text() for name in names] == names
        after = node.view.counts()
        return after.trips - before.trips, after.files - before.files

    assert read(Node("few"), shuffled[:50])[1] == 50
    assert (trips := read(Node("in-order"), listed)[0]) < count / 10, trips
    assert (trips := read(node := Node("shuffled"), shuffled[:1500])[0]) < 1200, trips
    # The others have come ahead, and are recalled like any file.
    changed, removed, *rest = shuffled[1500:]
    (home / changed).write_text("new"), (home / removed).unlink(), node.barrier()
    assert (node(home / changed).read_text(), node(home / removed).exists()) == ("new", False)
    assert (trips := read(node, rest)[0]) < 20, trips


@scene
def the_service_ends_after_its_last_job(home, a, b):
    """It comes last.  This process is the pod of `a` and `b`, so their views stay."""
    door = SERVER.grant("last", (0, 1), "last", BASE / "lease-last", "127.0.0.1")
    (view := view_for("last", door)).admit(door)
    if not (pod := os.fork()):
        view_calls.ask(os.open(view.socket, os.O_PATH), view_calls.Attach(door.grant), 10)
        os._exit(0)
    os.waitpid(pod, 0)
    pids = [server_pid(), *tree(view.pid())]
    view.abandon(door.grant)
    for lease in BASE.glob("lease-*"):
        lease.unlink()
    assert [os.waitpid(pid, 0)[1] for pid in pids] == [0, 0, 0]


if __name__ == "__main__":
    main(sys.argv[1:], SCALE, most_s=200)
