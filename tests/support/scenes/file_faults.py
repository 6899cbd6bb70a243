"""Scenes of the file service with a fast program at home, other kinds of disk, and things that fail.

They run like those of `file_service.py`.
"""

import contextlib
import errno
import fcntl
import mmap
import os
import resource
import select
import shutil
import signal
import struct
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from omcore.files.service import wire
from omcore.files.service.view.order import LONG_TERM_S
from omcore.host.linux import file_calls, syscalls
from omcore.host.linux.call_numbers import NATIVE
from tests.support.scenes import file_disks
from tests.support.scenes.file_service import BASE, SERVER, Node, age, main, real_disk, server_pid, sh, signal_server
from tests.support.scenes.file_traps import error_of, read_after_barrier, server_stopped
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


def list_while_removing(directory):
    seen = []
    for entry in os.scandir(directory):
        seen.append(entry.name)
        if len(seen) % 100 == 0:
            os.remove(entry.path)
    return sorted(map(int, seen))


def check_long_listing(home, mount):
    sh("mkdir -p disk/many; cd disk/many; seq 5000 | xargs touch", home)
    mount(home / "disk")
    if not (home / "disk/many").exists():
        sh("mkdir disk/many; cd disk/many; seq 5000 | xargs touch", home)
    assert list_while_removing(Node(home.name[-20:])(home / "disk/many")) == list(range(1, 5001))
    assert len(os.listdir(home / "disk/many")) == 4950


@scene
def a_long_listing_is_whole_on_an_overlay(home, a, b):
    check_long_listing(home, file_disks.overlay)


@scene
def a_long_listing_is_whole_on_ramfs(home, a, b):
    check_long_listing(home, file_disks.ramfs)


@scene
def a_long_listing_is_whole_on_sshfs(home, a, b):
    check_long_listing(home, file_disks.sshfs)


@scene
def a_working_directory_on_an_overlay_outlasts_its_first_change(home, a, b):
    (home / "disk/up/project").mkdir(parents=True)
    age()
    file_disks.overlay(home / "disk")
    node = Node("copied-up")
    job = python("open('result', 'w'), print(flush=True), input(), print(os.getcwd())", node(home / "disk/up/project"))
    sh("mkdir next; ls . ..", node(home / "disk/up")), node.barrier()
    assert job.communicate("\n")[0] == f"{node(home)}/disk/up/project\n"


@scene
def a_file_on_sshfs_is_read_again_although_its_stamp_is_the_same(home, a, b):
    sh("mkdir disk; cd disk; echo 1 >a; echo 2 >b; touch -d 2020-01-01 a b; cp -p a input", home)
    far = file_disks.sshfs(home / "disk")
    node = Node("same-stamp")
    assert node(home / "disk/input").read_text() == "1\n"
    sh("cp -p b input", far), node.barrier()
    assert node(home / "disk/input").read_text() == "2\n"


@scene
def a_lock_by_name_on_sshfs_orders_what_homes_programs_do(home, a, b):
    (disk := home / "disk").mkdir()
    file_disks.sshfs(disk)
    node = Node("unknown-kind")
    for turn in map(str, range(20)):
        sh(f"mkdir lock; ln -s {turn} next; mv -T next current; rmdir lock", disk)
        node(disk / "lock").mkdir()
        assert os.readlink(node(disk / "current")) == turn
        node(disk / "lock").rmdir()


@scene
def a_directory_that_is_removed_on_sshfs_while_it_is_open_is_empty(home, a, b):
    sh("mkdir disk; cd disk; mkdir removed replaced other", home)
    file_disks.sshfs(home / "disk")
    node = Node("removed-on-sshfs")
    for name, change in (("removed", "rmdir removed"), ("replaced", "mv -T other replaced")):
        directory = os.open(node(home / "disk" / name), os.O_RDONLY)
        sh(change, home / "disk")
        assert error_of(partial(os.stat, dir_fd=directory), "inside") == errno.ENOENT
        assert os.listdir(directory) == []
        node.barrier()
        assert error_of(partial(os.stat, dir_fd=directory), "inside") == errno.ENOENT
        assert os.listdir(directory) == []
        os.close(directory)
    assert not node.barrier().lost


@scene
def a_script_runs_as_soon_as_home_has_made_it_executable(home, a, b):
    (home / "script").write_text("#!/bin/sh\necho ran")
    age()
    a.barrier(), a(home / "script").stat()
    (home / "script").chmod(0o755)
    a.barrier()
    # Under Yama, the view sees the calls of a process only in a user namespace below its own, as that of a pod is.
    assert sh(f"unshare -c {a(home / 'script')}", "/") == "ran\n"


@scene
def a_directory_of_root_shows_as_it_does_at_home_and_stays_writable(home, a, b):
    directory = os.open(a("/tmp"), os.O_RDONLY)
    for name in (f"owned-{os.urandom(8).hex()}-{number}" for number in range(2)):
        assert os.fstat(directory).st_uid == os.stat("/tmp").st_uid
        os.mkdir(name, dir_fd=directory)
        os.rmdir(name, dir_fd=directory)


@scene
def close_reports_what_sshfs_reports_only_then(home, a, b):
    (disk := home / "disk").mkdir()
    fill_disk(disk)
    file_disks.sshfs(disk)
    fd = os.open(Node("quota")(disk / "new"), os.O_WRONLY | os.O_CREAT)
    os.write(fd, b"x")
    error_of(os.close, fd)


@scene
def an_old_file_that_nothing_watches_is_opened_at_home(home, a, b):
    (home / "f").write_text("old")
    age()
    limit = Path("/proc/sys/user/max_inotify_watches")
    before = limit.read_text()
    limit.write_text("0")
    try:
        node = Node("unwatched")
        for text in ("one", "two", "six"):
            (home / "f").write_text(text)
            assert node(home / "f").read_text() == text
            age(), node(home / "f").read_text(), node(home / "f").read_text()
    finally:
        limit.write_text(before)


@scene
def nothing_of_a_tmpfs_is_trusted_beyond_a_session(home, a, b):
    """There, a write to a mapped page that was read first changes no stamp."""

    def increase():
        with (home / "f").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
            pages[0] += 1

    (home / "f").write_text("1")
    age()
    first = Node("before")
    assert first(home / "f").read_text() == "1"
    signal_server(signal.SIGKILL), increase()
    shutil.copytree(BASE / "cache-before", BASE / "cache-after")
    SERVER.review(), first.barrier()
    assert (first(home / "f").read_text(), Node("after")(home / "f").read_text()) == ("2", "2")


def push_out_other_directories(node, home):
    """Have the server use more directories than it keeps open without a reason."""
    sh("mkdir -p crowd; cd crowd; seq 600 | xargs mkdir -p", home)
    sh("ls crowd/*", node(home))


LOOKING_AROUND = """
print(flush=True), input()
print(os.path.exists("override"), os.listdir("deep/er"), os.listdir(".."), os.getcwd())
"""


@scene
def a_working_directory_is_followed_into_another_directory(home, a, b):
    for number, moved in enumerate(("up/run", "up")):
        sh(f"mkdir -p {number}/up/run/deep/er {number}/archive; touch {number}/up/run/override", home)
        node, top = Node(f"moved-{number}"), home / str(number)
        job = python(LOOKING_AROUND, node(top / "up/run"))
        push_out_other_directories(node, home)
        sh(f"mv {moved} archive/", top), node.barrier()
        where = node(top / "archive" / moved.removeprefix("up/")) / ("run" * (moved == "up"))
        assert job.communicate("\n")[0] == f"True [] ['run'] {where}\n"


@scene
def an_open_directory_is_followed_too(home, a, b):
    sh("mkdir open archive; touch open/f", home)
    node = Node("opener")
    fd = os.open(node(home / "open"), os.O_RDONLY)
    push_out_other_directories(node, home)
    sh("mv open archive/", home), node.barrier()
    assert os.listdir(fd) == ["f"]
    os.close(fd)


@scene
def a_directory_that_cannot_be_found_loses_its_job_unless_it_was_removed(home, a, b):
    """FUSE does not tell of a descriptor with O_PATH."""
    sh("mkdir removed moved archive; touch moved/f", home)
    node = Node("pathless")
    removed, moved = (os.open(node(home / name), os.O_PATH) for name in ("removed", "moved"))
    sh("rmdir removed; mv moved archive/", home), node.barrier()
    assert error_of(lambda: os.stat("f", dir_fd=removed)) == errno.ENOENT
    assert not node.barrier().lost
    error_of(lambda: os.stat("f", dir_fd=moved))
    assert f"{home}/moved" in node.barrier().lost


CHURNING = """
print(flush=True)
while True:
    open("new", "w").close(), os.rename("new", "replaced")
    open("brief", "a").close(), os.remove("brief")
"""


@scene
def a_file_that_home_replaces_all_the_time_is_never_missing_or_stale(home, a, b):
    (home / "replaced").touch()
    node, churner = Node("overtaken"), python(CHURNING, home)
    try:
        for _ in range(300):
            os.stat(node(home / "replaced"))
            os.close(os.open(node(home / "brief"), os.O_WRONLY | os.O_CREAT))
    finally:
        churner.kill()
    assert not node.barrier().lost


@scene
def a_job_that_opens_more_than_the_server_may_is_lost_and_no_other_notices(home, a, b):
    sh("mkdir many other; touch other/input; cd many; seq 900 | xargs touch", home)
    greedy, modest = Node("greedy"), Node("modest")
    before = resource.prlimit(server_pid(), resource.RLIMIT_NOFILE)
    resource.prlimit(server_pid(), resource.RLIMIT_NOFILE, (800, before[1]))
    opened = []
    try:
        with pytest.raises(OSError):
            opened.extend(os.open(greedy(home / f"many/{number}"), os.O_WRONLY) for number in range(1, 901))
        assert os.listdir(modest(home / "other")) == ["input"]
        assert ("ulimit -Hn" in greedy.barrier().lost, modest.barrier().lost) == (True, "")
    finally:
        resource.prlimit(server_pid(), resource.RLIMIT_NOFILE, before)
        for fd in opened:
            os.close(fd)


def free_bytes(path):
    return (disk := os.statvfs(path)).f_bavail * disk.f_frsize


@scene
def the_cache_leaves_half_of_the_free_room_and_shrinks_when_its_disk_fills(home, a, b):
    sh("for f in $(seq 24); do head -c 500k /dev/urandom >$f; done", home)
    age()
    (cache := BASE / "cache-modest-cache").mkdir()
    syscalls.mount("small", str(cache), "tmpfs", 0, "size=8m")
    assert sh("cat * | cksum", Node("modest-cache")(home)) == sh("cat * | cksum", home)
    assert 3900 << 10 < free_bytes(cache) < 6 << 20
    sh("cat /dev/zero >ballast || :", cache)
    wait_for(lambda: free_bytes(cache) > 1 << 20)


@scene
def no_file_that_only_its_owner_may_read_is_fetched_ahead(home, a, b):
    sh("echo wanted >config; echo public >notes; echo secret >deploy_key; chmod 644 *; chmod 600 deploy_key", home)
    age()
    assert Node("discreet")(home / "config").read_text() == "wanted\n"
    assert sh("cat *.0 | grep -aoE 'public|secret'", BASE / "cache-discreet") == "public\n"


LEASING = """
import fcntl, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGIO})
fcntl.fcntl(os.open("f", os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_RDLCK)
print(flush=True), signal.sigwait({signal.SIGIO}), print(flush=True), input()
"""


@scene
def an_open_waits_for_the_end_of_a_lease_at_home(home, a, b):
    (home / "f").touch()
    holder = python(LEASING, home)
    job = subprocess.Popen(["sh", "-c", "echo new >>f"], cwd=a(home))
    holder.stdout.readline()
    assert error_of(os.open, b(home / "f"), os.O_WRONLY | os.O_NONBLOCK) == errno.EAGAIN
    holder.communicate("\n")
    assert (job.wait(), (home / "f").read_text()) == (0, "new\n")


@scene
def the_holder_of_a_lock_on_the_same_node_is_named(home, a, b):
    holder = python(
        "import fcntl; fcntl.lockf(f := open('f', 'w'), fcntl.LOCK_EX); print(flush=True); input()", a(home)
    )
    lock = struct.Struct("hhqqi4x")
    with a(home / "f").open() as file:
        found = lock.unpack(fcntl.fcntl(file, fcntl.F_GETLK, lock.pack(fcntl.F_RDLCK, 0, 0, 0, 0)))
    holder.communicate("\n")
    assert (found[0], found[4]) == (fcntl.F_WRLCK, holder.pid)


ALWAYS_LOCKING = """
import fcntl, time
with open("f", "w") as file:
    print(flush=True)
    while True:
        fcntl.{0}(file, fcntl.LOCK_EX), time.sleep(0.01), fcntl.{0}(file, fcntl.LOCK_UN), time.sleep(0.001)
"""


@scene
def a_job_gets_its_turns_at_a_lock_for_which_homes_programs_always_wait(home, a, b):
    """With tries alone, it would find the lock free about once in a thousand."""
    for take in (fcntl.flock, fcntl.lockf):
        with contextlib.ExitStack() as running:
            for _ in range(3):
                running.callback(running.enter_context(python(ALWAYS_LOCKING.format(take.__name__), home)).kill)
            file, before = running.enter_context(a(home / "f").open("w")), a.view.counts().requests
            for _ in range(20):
                take(file, fcntl.LOCK_EX), take(file, fcntl.LOCK_UN)
            assert a.view.counts().requests - before < 200


@scene
def a_waiter_that_is_killed_leaves_no_lock_on_a_file_that_its_parent_has_open(home, a, b):
    with (home / "f").open("w") as at_home, a(home / "f").open("w") as shared:
        fcntl.lockf(at_home, fcntl.LOCK_EX)
        words = [sys.executable, "-ISc", "import fcntl; fcntl.lockf(1, fcntl.LOCK_EX)"]
        with subprocess.Popen(words, stdout=shared) as job:
            wait_for(lambda: "->" in Path("/proc/locks").read_text())
            with server_stopped():
                before = a.view.counts().requests
                job.kill()
                wait_for(lambda: a.view.counts().requests > before)
                fcntl.lockf(at_home, fcntl.LOCK_UN)
        a.barrier()
        fcntl.lockf(at_home, fcntl.LOCK_EX)


@scene
def a_copy_is_made_at_home(home, a, b):
    data = os.urandom(wire.MOST_COPIED + 5000)
    (home / "from").write_bytes(data)
    (home / "to").write_bytes(b"old" * 9)
    with a(home / "from").open("rb", 0) as source, a(home / "to").open("r+b", 0) as target:
        assert (target.read(), b(home / "to").read_bytes()) == (b"old" * 9,) * 2
        before = a.view.counts().fetched_bytes
        assert file_calls.copy_range(source.fileno(), 1, target.fileno(), 3, 1 << 30) == len(data) - 1
        assert a.view.counts().fetched_bytes - before <= wire.BLOCK
        assert os.pread(target.fileno(), 9, 0) == b"old" + data[1:7]
        assert os.fstat(target.fileno()).st_size == len(data) + 2
    b.barrier()
    assert (home / "to").read_bytes() == b(home / "to").read_bytes() == b"old" + data[1:]


@scene
def a_copy_onto_a_full_disk_gets_its_error_and_the_job_continues(home, a, b):
    fill_disk(home)
    node = Node("copying")
    with node(home / "old").open() as source, node(home / "new").open("w") as target:
        assert error_of(file_calls.copy_range, source.fileno(), 0, target.fileno(), 0, 9) == errno.ENOSPC
    assert not node.barrier().lost


@scene
def a_file_has_its_time_of_birth(home, a, b):
    with real_disk(home):
        (home / "f").write_text("content")
        os.utime(home / "f", ns=(1_000_000_001, 2_000_000_002))
        right, got = (file_calls.status(-100, bytes(path)) for path in (home / "f", Node("born")(home / "f")))
    has_statx = tuple(map(int, os.uname().release.split(".")[:2])) >= (6, 6)
    assert (got.attributes(), got.identity[1]) == (right.attributes(), right.identity[1])
    assert got.birth == right.birth * has_statx


@scene
def the_blocks_of_a_large_library_are_fetched_once(home, a, b):
    def read_with_new_view(name):
        node = Node(name, cache_bytes=32 << 20, cache="large")
        with node(home / "liblarge.so").open("rb", 0) as file:
            return [os.pread(file.fileno(), 9, at << 20) for at in (0, 3, 6)], node.view.counts().fetched_bytes

    with real_disk(home):
        (home / "liblarge.so").write_bytes(os.urandom(12 << 20))
        age()
        first, _ = read_with_new_view("first-import")
        assert read_with_new_view("second-import") == (first, 0)


SUBMITTING = """
import ctypes, struct
call, context, text = ctypes.CDLL(None).syscall, ctypes.c_ulong(), ctypes.create_string_buffer(b"new")
fd = os.open("f", os.O_RDWR)
write = ctypes.create_string_buffer(struct.pack("16xHHIQQ24x", 1, 0, fd, ctypes.addressof(text), 3))
assert call({io_setup}, 1, ctypes.byref(context)) == 0
print(flush=True), input()
assert call({io_submit}, context, 1, ctypes.byref(ctypes.pointer(write))) == 1
print(flush=True), input()
"""


@scene
def a_write_by_io_submit_at_home_shows_although_it_makes_no_event(home, a, b):
    if "io_setup" not in NATIVE:
        return
    (home / "f").write_text("old")
    writer = python(SUBMITTING.format_map(NATIVE), home)
    age()
    node = Node("asynchronous")
    over = time.monotonic() + 2.0  # by then the server has searched for mappings since the file's last change
    wait_for(lambda: read_after_barrier(node, home / "f") == b"old" and time.monotonic() > over)
    let_continue(writer), writer.stdout.readline()
    assert read_after_barrier(node, home / "f") == b"new"
    writer.communicate("\n")


@scene
def a_pipe_whose_name_is_no_text_goes_with_its_job(home, a, b):
    os.mkfifo(pipe := home / os.fsdecode(b"caf\xe9"))
    SERVER.grant("piping", (0, 1), "before", BASE / "lease-pipe", "127.0.0.1", pipes=(str(pipe),))
    os.close(os.open(Node("piping")(pipe), os.O_RDWR))


@scene
def a_power_cut_in_a_lab_is_a_crash_although_the_kernel_runs_on(home, a, b):
    """It comes last, since it loses all jobs that have just written."""
    writer = Node("unplugged")
    writer(home / "f").write_text("1"), writer.barrier()
    with open(os.pidfd_open(server_pid()), "rb", buffering=0) as server:
        signal_server(signal.SIGKILL)
        select.select([server], [], [])  # until then it has its port, and only its place keeps a second one out
    shutil.rmtree(SERVER.task.place)
    SERVER.review()
    assert "crashed" in writer.barrier().lost


if __name__ == "__main__":
    main(sys.argv[1:], FAULTS)
