"""More scenes of the file service: odd files, odd mounts and shortages.  They run like those of `file_service.py`."""

import contextlib
import errno
import fcntl
import itertools
import mmap
import multiprocessing
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

import pytest

from omcore.common.libc import libc
from omcore.files.service import wire
from omcore.forwarding import fuse
from omcore.host.linux import file_calls, syscalls
from omcore.jobs.runner.file_order import BlockingGate
from omcore.jobs.runner.home_view import HomeView
from omcore.shim import view_calls
from tests.support.scenes.file_service import BASE, SERVER, Node, age, is_locked, main, sh, signal_server
from tests.support.waiting import wait_for

TRAPS = {}


def scene(function):
    TRAPS[function.__name__] = function


def error_of(work, *arguments):
    with pytest.raises(OSError) as raised:
        work(*arguments)
    return raised.value.errno


@contextlib.contextmanager
def server_stopped():
    signal_server(signal.SIGSTOP)
    try:
        yield
    finally:
        signal_server(signal.SIGCONT)


@scene
def a_default_acl_beats_the_umask(home, a, b):
    everyone = b"".join(struct.pack("<HHi", tag, 7, -1) for tag in (1, 4, 32))  # owner, group and others
    (home / "open").mkdir()
    os.setxattr(home / "open", "system.posix_acl_default", struct.pack("<I", 2) + everyone)
    sh("umask 077; touch f open/f; mkdir d open/d", a(home))
    assert sh("stat -c %a f d open/f open/d", home).split() == ["600", "700", "666", "777"]


@scene
def extended_attributes_go_both_ways_and_cost_a_write_nothing(home, a, b):
    (home / "f").touch()
    try:
        os.setxattr(home / "f", "user.a", b"1")
    except OSError as error:  # tmpfs has them since Linux 6.6
        if error_of(os.setxattr, a(home / "f"), "user.a", b"1") != error.errno:
            raise
        return
    os.setxattr(a(home / "f"), "user.b", b"2\0" * 99)
    assert (os.getxattr(a(home / "f"), "user.a"), os.getxattr(home / "f", "user.b")) == (b"1", b"2\0" * 99)
    assert error_of(os.setxattr, a(home / "f"), "user.a", b"", os.XATTR_CREATE) == errno.EEXIST
    os.removexattr(b(home / "f"), "user.a")
    assert os.listxattr(a(home / "f")) == ["user.b"]
    with a(home / "f").open("r+b", 0) as file, server_stopped():
        assert sum(file.write(b"x") for _ in range(100)) == 100


@scene
def a_file_without_a_name_can_get_one(home, a, b):
    try:
        fd = os.open(a(home), os.O_TMPFILE | os.O_RDWR, 0o600)
    except OSError as error:  # FUSE has them since Linux 6.1
        if error.errno != errno.EOPNOTSUPP:
            raise
        return
    with open(fd, "r+b", 0) as file:
        file.write(b"data")
        assert (os.listdir(home), os.pread(fd, 9, 0)) == ([], b"data")
        os.link(f"/proc/self/fd/{fd}", a(home / "f"), src_dir_fd=fd, follow_symlinks=True)
    assert (home / "f").read_text() == "data"


@scene
def a_dead_mount_stops_only_those_who_enter_it(home, a, b):
    sh("mkdir dead; echo 1 >f", home)
    device = fuse.mount("dead", str(home / "dead"))
    try:
        node = Node("beside")
        stuck = subprocess.Popen(["stat", node(home / "dead/x")], stderr=subprocess.DEVNULL)
        while node.view.standing(node.door.grant).stalled_s < 0.2:
            assert stuck.poll() is None
        assert sh("ls; cat f", node(home)).split() == ["dead", "f", "1"]
        node.barrier()
    finally:
        os.close(device)
    assert stuck.wait() == 1


@contextlib.contextmanager
def stalling_mount(home):
    """Mount a view of `home/disk` on `home/net`, as a network file system would be, and yield what stalls it."""
    sh("mkdir disk net", home)
    nfs = Node(f"nfs-{home.name}")
    syscalls.mount(str(nfs(home / "disk")), str(home / "net"), flags=syscalls.MS_BIND)
    pid = nfs.view.pid()

    def stall():
        """The kernel must have to ask, but the server's comparison may have refreshed it just before the stop."""
        while True:
            nfs.barrier()
            sh("touch disk/. disk/*", home)
            nfs.barrier()
            os.kill(pid, signal.SIGSTOP)
            wait_for(lambda: ") T " in Path(f"/proc/{pid}/stat").read_text())
            if file_calls.status(-1, bytes(home / "net"), cached=True).mtime != (home / "disk").stat().st_mtime_ns:
                return
            os.kill(pid, signal.SIGCONT)

    try:
        yield stall, lambda: (os.kill(pid, signal.SIGCONT), nfs.barrier())
    finally:
        os.kill(pid, signal.SIGCONT)
        syscalls.unmount(str(home / "net"))


def waiting(node, script, where):
    """Start a script, and return it when it waits for home."""
    job = subprocess.Popen(["sh", "-c", script], cwd=where, stdout=-1, text=True)
    wait_for(lambda: job.poll() is not None or job.pid in node.view.standing(node.door.grant).waiting)
    assert job.poll() is None
    return job


@scene
def a_mount_that_dies_after_a_loan_stops_only_its_users_and_shows_nothing_stale(home, a, b):
    with stalling_mount(home) as (stall, revive):
        sh("echo old >disk/f; echo old >disk/g; echo 1 >f", home)
        age()
        node = Node("borrower")
        assert sh("cat net/f net/g; : >net/made", node(home)) == "old\nold\n"
        SERVER.grant("other", (0, 1), "borrower", BASE / "lease-other", "127.0.0.1")
        node.barrier()  # home must have closed the new file, since a barrier waits for a job's own changes anywhere
        stall()
        sh("echo new >disk/f; echo new >disk/n; mv disk/n disk/g; echo 2 >f", home)
        node.barrier()
        assert sh("cat f; echo 3 >f", node(home)) == "2\n"
        readers = [waiting(node, f"read x <net/{name}; echo $x", node(home)) for name in "fg"]
        node.barrier(), SERVER.fence("other", (0, 1))
        assert (home / "f").read_text() == "3\n"
        revive()
        assert [reader.communicate()[0] for reader in readers] == ["new\n"] * 2


@scene
def closed_directories_and_read_only_mounts_refuse(home, a, b):
    sh("mkdir d ro; echo 1 >d/f", home)
    syscalls.mount("ro", str(home / "ro"), "tmpfs", syscalls.MS_RDONLY)
    age()
    probe = "export LC_ALL=C; cat d/f d/missing 2>&1 || :; test -w ro || touch ro/f 2>&1 || :"
    for mode in (0o700, 0o600, 0o100, 0, 0o700):
        (home / "d").chmod(mode)
        age(), a.barrier()
        assert sh(probe, a(home)) == sh(probe, home)


@scene
def a_name_that_is_too_long_fails_as_at_home(home, a, b):
    for _ in ("young", "old"):
        assert {error_of(os.stat, a(home / ("x" * size))) for size in (256, 1025, 3000)} == {errno.ENAMETOOLONG}
        age()


@scene
def a_path_may_be_longer_than_a_call_takes(home, a, b):
    fd = os.open(a(home), os.O_RDONLY)
    for _ in range(30):
        os.mkdir("d" * 200, dir_fd=fd)
        fd, _ = os.open("d" * 200, os.O_RDONLY, dir_fd=fd), os.close(fd)
    os.symlink("x", "deep", dir_fd=fd), os.close(fd)
    assert sh("find -type l -printf '%d %l'", b(home)) == "31 x"


@scene
def a_directory_of_long_links_is_listed(home, a, b):
    for number in range(2200):
        (home / str(number)).symlink_to("x" * 4000)
    assert (len(os.listdir(a(home))), os.readlink(a(home / "7"))) == (2200, "x" * 4000)


@scene
def only_homes_clock_stamps_files(home, a, b):
    """A node's clock cannot be set here, but a time that it has chosen would be older than the request's arrival."""
    (home / "f").touch()
    with a(home / "f").open() as file:
        with server_stopped():
            job = subprocess.Popen(["touch", "-"], stdout=file)
            while a.view.standing(a.door.grant).stalled_s < 0.05:
                assert job.poll() is None
            (home / "mark").touch()
        assert job.wait() == 0
    assert (found := (home / "f").stat()).st_mtime_ns >= (home / "mark").stat().st_mtime_ns
    sh("touch -a f", a(home))
    assert (home / "f").stat().st_mtime_ns == found.st_mtime_ns
    os.utime(a(home / "f"), ns=(-123456789012, 4 * 10**18 + 1))
    assert ((found := b(home / "f").stat()).st_atime_ns, found.st_mtime_ns) == (-123456789012, 4 * 10**18 + 1)


APPEND = """
import fcntl, os, sys
fd = os.open("log", int(sys.argv[1])); fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND); print(flush=True); input()
line = sys.argv[2].encode() * 2999
for n in range(100): os.write(fd, line + b"\\n"); os.writev(fd, [line, b"\\n"])
"""


@scene
def appending_that_is_switched_on_later_keeps_lines_whole(home, a, b):
    (home / "log").touch()
    writers = (a(home), os.O_RDWR, "a"), (b(home), os.O_RDWR, "b"), (a(home), os.O_WRONLY, "c")
    python = [sys.executable, "-ISc", APPEND]
    jobs = [subprocess.Popen([*python, str(how), sign], cwd=at, stdin=-1, stdout=-1) for at, how, sign in writers]
    for job in jobs:
        job.stdout.readline()
    for job in jobs:
        os.write(job.stdin.fileno(), b"\n")
    assert [job.wait() for job in jobs] == [0, 0, 0]
    lines = (home / "log").read_text().split()
    assert [lines.count(sign * 2999) for sign in "abc"] == [200] * 3


@scene
def a_file_that_is_open_for_appending_is_mapped_or_refused(home, a, b):
    (home / "f").write_text("abc")
    with a(home / "f").open("a+b") as file:
        try:
            pages = mmap.mmap(file.fileno(), 0)
        except OSError as error:  # before Linux 6.6
            if error.errno != errno.ENODEV:
                raise
            return
        with pages:
            pages[1:2] = b"x"
    a.barrier()
    assert (home / "f").read_text() == "axc"


@scene
def a_mapping_that_is_larger_than_the_cache_rewrites_a_file(home, a, b):
    (home / "f").write_text("old")
    node, data = Node("narrow", cache_bytes=1 << 20), os.urandom(3 << 20)
    with node(home / "f").open("w+b") as file:
        file.truncate(len(data))
        with mmap.mmap(file.fileno(), 0) as pages:
            pages[:] = data
    assert (node.barrier().lost, (home / "f").read_bytes() == data) == ("", True)


@scene
def an_open_file_is_followed_when_it_is_replaced_renamed_or_grows(home, a, b):
    sh("head -c 5M /dev/zero | tr '\\0' a >big; echo 0 >log; echo 1 >small", home)
    age()
    a(home / "small").read_text()
    with contextlib.ExitStack() as stack:
        big, log, small = (stack.enter_context(a(home / name).open("rb", 0)) for name in ("big", "log", "small"))
        os.fchmod(small.fileno(), 0), os.fchmod(small.fileno(), 0o600)
        pages = stack.enter_context(mmap.mmap(big.fileno(), 0, prot=mmap.PROT_READ))
        assert log.read() == b"0\n"
        sh("echo b >new; mv new big; mv log log.1; echo 1 >>log.1", home)
        a.barrier()
        assert (pages[-1:], log.read(), a(home / "big").read_text()) == (b"a", b"1\n", "b\n")


@scene
def a_working_directory_that_home_renames_tells_its_new_name(home, a, b):
    (home / "run/deep").mkdir(parents=True)
    job = subprocess.Popen(["sh", "-c", "echo; read x; /bin/pwd -P"], cwd=a(home / "run/deep"), stdin=-1, stdout=-1)
    job.stdout.readline(), sh("mv run old; mkdir run", home), a.barrier()
    assert job.communicate(b"\n")[0].decode() == f"{a(home)}/old/deep\n"


@scene
def the_end_of_a_file_is_known_before_home_has_answered_its_writes(home, a, b):
    with a(home / "f").open("w+b", 0) as file:
        with server_stopped():
            os.pwrite(file.fileno(), b"b", 8191), os.pwrite(file.fileno(), b"a", 0)
            assert file.seek(0, os.SEEK_END) == 8192
        assert os.fstat(file.fileno()).st_mtime_ns == (home / "f").stat().st_mtime_ns
        assert os.pread(file.fileno(), 9999, 0) == b"a" + bytes(8190) + b"b"


@scene
def young_files_and_new_names_need_no_barrier(home, a, b):
    (home / "f").write_text("")
    for number in map(str, range(30)):
        (home / "f").write_text(number)
        assert a(home / "f").read_text() == number
        (home / "new").write_text(number), (home / "new").rename(home / "f"), (home / number).write_text(number)
        assert (a(home / "f").read_text(), a(home / number).read_text()) == (number, number)
        (home / number).unlink()
        assert error_of(a(home / number).read_text) == errno.ENOENT


@scene
def a_barrier_waits_until_home_has_closed(home, a, b):
    with open(os.open(a(home / "program"), os.O_CREAT | os.O_WRONLY, 0o755), "wb") as file:
        file.write(Path("/bin/true").read_bytes())
        fcntl.flock(file, fcntl.LOCK_EX)
    a.barrier()
    assert (is_locked(home / "program"), subprocess.call([home / "program"])) == (False, 0)


@scene
def sockets_and_pipes_work_within_one_node(home, a, b):
    with socket.create_server(str(a(home / "s")), family=socket.AF_UNIX), socket.socket(socket.AF_UNIX) as client:
        (home / "s").chmod(0o700), a.barrier()
        client.connect(str(a(home / "s")))
        assert error_of(b(home / "s").unlink) == errno.EBUSY
    assert sh("rm s; mkfifo p; echo 1 >p & cat p", a(home)) == "1\n"


@scene
def listings_hold_while_a_directory_changes(home, a, b):
    sh("touch $(seq 1000)", home)
    age()
    others = [subprocess.Popen(["ls", a(home)], stdout=subprocess.DEVNULL) for _ in range(3)]
    seen = []
    for count, entry in enumerate(os.scandir(a(home))):
        seen.append(entry.name)
        if count % 300 == 0:
            (home / f"new{count}").touch(), a.barrier(), os.listdir(a(home))
    assert sorted(int(name) for name in seen if name.isdigit()) == list(range(1, 1001))
    assert [other.wait() for other in others] == [0, 0, 0]
    fd = os.open(a(home), os.O_RDONLY)
    os.listdir(fd), a(home / "last").touch()
    assert "last" in os.listdir(fd)
    os.close(fd)


@scene
def a_full_disk_at_the_node_costs_only_speed(home, a, b):
    (BASE / "cache-full").mkdir()
    syscalls.mount("full", str(BASE / "cache-full"), "tmpfs", 0, "size=64k")
    sh("head -c 3M /dev/urandom >big; seq 50000 >small; cp /bin/echo .", home)
    age()
    node, work = Node("full"), "cksum big small; ./echo 1"
    assert [sh(work, node(home)) for _ in range(2)] == [sh(work, home)] * 2
    with node(home / "big").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
        pages[:] = bytes(len(pages))
    assert (node.barrier().lost, any((home / "big").read_bytes())) == ("", False)


@scene
def no_change_is_missed_when_inotify_overflows(home, a, b):
    sh("mkdir d; for f in 1 2 3 x y; do echo old >d/$f; done", home)
    age()
    assert sh("cat d/[0-9]", a(home)) == "old\n" * 3
    most = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    with server_stopped():
        for count in range(most + 9):
            os.utime(home / "d" / "xy"[count % 2])
        sh("cd d; echo new >1; echo new >n; mv n 2; rm 3; echo new >4", home)
    a.barrier()
    assert sh("cat d/[0-9]", a(home)) == "new\n" * 3


@scene
def prefetched_files_are_read_while_home_is_away(home, a, b):
    sh("head -c 3M /dev/urandom >big; echo 1 >small", home)
    age()
    a.view.prefetch([f"{home}/{name}" for name in ("big", "small", "missing", "big/below", "x" * 2000)], 10)
    a(home).stat()
    with server_stopped():
        assert sh("timeout -s KILL 5 cksum big small", a(home)) == sh("cksum big small", home)


@scene
def one_huge_directory_does_not_fill_the_view(home, a, b):
    sh(f"touch $(seq {wire.MOST_NAMES})", home)
    age()
    node = Node("huge", most_files=300)
    fd = os.open(node(home), os.O_RDONLY)
    for number in range(1, 2500):
        os.stat(str(number), dir_fd=fd)
    assert node.view.counts().files < 1500
    (home / "1").write_text("new"), node.barrier()
    assert os.stat("1", dir_fd=fd).st_size == 3
    os.close(fd)


@scene
def a_name_that_is_made_while_it_is_looked_up_does_not_look_deleted(home, a, b):
    maker = subprocess.Popen(["sh", "-c", "for n in $(seq 150); do mkdir $n; done"], cwd=home)
    opened = []
    while len(opened) < 150:
        with contextlib.suppress(FileNotFoundError):
            opened.append(os.open(a(home / str(len(opened) + 1)), os.O_PATH))
    maker.wait(), a.barrier()
    assert [fd for fd in opened if os.readlink(f"/proc/self/fd/{fd}").endswith("(deleted)")] == []
    for fd in opened:
        os.close(fd)


@scene
def nothing_is_done_under_a_lock_on_a_directory_however_short(home, a, b):
    (home / "input").touch()
    lock = "import fcntl, os; log = os.open('log', os.O_WRONLY | os.O_CREAT); d = os.open('.', 0); "
    for name, work in {
        "command": ["flock", ".", "touch", "made"],
        "shell": ["sh", "-ec", "exec 9<.; flock 9; exec cat input"],
        "listed": [
            sys.executable,
            "-ISc",
            f"{lock} os.listdir(d); os.write(log, b''); fcntl.flock(d, 2); os.mkdir('made')",
        ],
        "write": [sys.executable, "-ISc", f"{lock} os.open('input', 0); fcntl.flock(d, 2); os.write(log, b'x')"],
    }.items():
        node = Node(name)
        assert subprocess.run(work, cwd=node(home), capture_output=True).returncode, name
        assert "has locked the directory" in node.barrier().lost, name
    assert (sorted(os.listdir(home)), (home / "log").read_text()) == (["input", "log"], "")
    sh("exec 9<.; flock 9; flock -u 9", home), sh("exec 9<.; touch made; find . -exec touch {} +", a(home))
    assert not a.barrier().lost


@scene
def a_lock_orders_the_files_of_another_mount(home, a, b):
    with stalling_mount(home) as (_, show):
        sh("touch lock; echo old >disk/f", home)
        age()
        node = Node("locker")
        for number in range(3):
            assert sh("flock lock cat net/f", node(home)) == (home / "disk/f").read_text()
            sh(f"echo {number} >disk/f", home), age(), show()


@scene
def a_message_that_leaves_costs_a_trip_only_after_a_change(home, a, b):
    def outward():
        a.ask(lambda grant: view_calls.Barrier(grant, outward=True))

    with a(home / "f").open("wb", 0) as file:
        with server_stopped():
            outward()
            file.write(b"x")
            call = a.view.begin_barrier(a.door.grant, outward=True)
            a.view.counts()
            assert not select.select([call], [], [], 0)[0]
        with call:
            a.view.end_barrier(call)
        assert (home / "f").read_text() == "x"


def read_after_barrier(node, path):
    node.barrier()
    return node(path).read_bytes()


MAPPER = """
import mmap, sys
pages = mmap.mmap((file := open(sys.argv[1], "r+b")).fileno(), 0)
for line in sys.stdin.buffer:
    pages[:] = line[:4]
    if line.endswith(b"unmap\\n"):
        pages.close()
    print(flush=True)
"""


@contextlib.contextmanager
def mapped_at_home(path):
    """Yield a function that writes.  The server may not inspect this process, which has capabilities that it lacks."""
    with subprocess.Popen([sys.executable, "-ISc", MAPPER, path], stdin=-1, stdout=-1, bufsize=0) as mapper:

        def write(text):
            mapper.stdin.write(text + b"\n")
            assert mapper.stdout.readline()

        yield write


@scene
def writes_through_a_mapping_at_home_show_after_each_barrier(home, a, b):
    for name, is_old in itertools.product(("opened again", "held", "mapped"), (False, True)):
        (path := home / f"{name} {is_old}").write_bytes(b"0000")
        with mapped_at_home(path) as write:
            write(b"0000")
            if is_old:
                age()
            with a(path).open("rb", 0) as held, mmap.mmap(held.fileno(), 0, prot=mmap.PROT_READ) as there:
                read = {"held": lambda: os.pread(held.fileno(), 4, 0), "mapped": lambda: there[:]}
                number, until = 0, time.monotonic() + 1.5  # so that a search falls into it
                while (number := number + 1) < 9999 and time.monotonic() < until:
                    write(text := b"%04d" % number)
                    a.barrier()
                    assert read.get(name, a(path).read_bytes)() == text, (path, number)


@scene
def a_cached_file_that_home_begins_to_map_is_recalled_and_is_cached_again_afterwards(home, a, b):
    def is_cached(text):
        before = a.view.counts().fetched_bytes
        return read_after_barrier(a, path) == text and a.view.counts().fetched_bytes == before

    (path := home / "f").write_bytes(b"0000")
    age()
    wait_for(lambda: is_cached(b"0000"))
    with mapped_at_home(path) as write:
        write(b"0001")
        wait_for(lambda: read_after_barrier(a, path) == b"0001")
        for line in (b"0002", b"0003", b"0004 unmap"):  # the file stays open, so that no event tells of the last
            write(line)
            assert read_after_barrier(a, path) == line[:4]
    wait_for(lambda: is_cached(b"0004"))


def passes_unasked(node, gate):
    """Whether a message passes while the view is stopped."""
    view, gate.is_given_up = node.view.pid(), True
    os.kill(view, signal.SIGSTOP)
    try:
        gate.wait()
    except ConnectionAbortedError:
        return False
    finally:
        os.kill(view, signal.SIGCONT)
        gate.is_given_up = False
    return True


def gate_of(node, outward):
    gate = BlockingGate(HomeView(node.view, node.door.grant), outward, lambda: gate.is_given_up)
    gate.is_given_up = False
    return gate


def lasts(node, gate):
    gate.wait()
    return passes_unasked(node, gate)


@scene
def messages_leave_without_a_barrier_until_the_job_could_have_changed_a_file(home, a, b):
    (home / "f").write_text("old")
    node = Node("sender")
    gate, path = gate_of(node, outward=True), node(home / "f")
    assert path.read_text() == "old"
    wait_for(lambda: lasts(node, gate))
    assert not lasts(node, gate_of(node, outward=False))
    with path.open("r+b", 0) as file, mmap.mmap(file.fileno(), 0) as mapped:
        assert not passes_unasked(node, gate)
        for text in (b"one", b"two"):
            mapped[:] = text
            gate.wait()
            assert (home / "f").read_bytes() == text
    wait_for(lambda: lasts(node, gate))
    with path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert not lasts(node, gate)
    wait_for(lambda: lasts(node, gate))
    os.kill(node.view.pid(), signal.SIGKILL)
    wait_for(lambda: not is_open(gate))


def is_open(gate):
    with contextlib.suppress(OSError):
        gate.wait()
        return True
    return False


@scene
def messages_enter_without_a_barrier_until_the_job_has_used_a_file(home, a, b):
    (home / "f").write_text("old")
    age()
    pod = multiprocessing.get_context("fork").Process(target=receive, args=(home,))  # the view descends from this one
    pod.start(), pod.join()
    assert pod.exitcode == 0


def receive(home):
    node = Node("receiver", independent=True)
    node.ask(view_calls.Begin)
    gate = gate_of(node, outward=False)
    wait_for(lambda: lasts(node, gate))
    assert node(home / "f").read_text() == "old"
    assert not passes_unasked(node, gate)
    for number in range(100):
        (home / "f").write_text(str(number))
        gate.wait()
        assert node(home / "f").read_text() == str(number)


@scene
def a_disk_can_be_unmounted_when_the_last_job_that_used_it_has_ended(home, a, b):
    syscalls.mount("disk", str(home), "tmpfs")
    node = Node("unmounting")
    sh("mkdir d; echo 1 >d/f; cat d/f; flock d/f true", node(home))
    assert libc.umount(bytes(home))
    (BASE / "lease-unmounting").unlink()
    wait_for(lambda: not libc.umount(bytes(home)))
    assert os.listdir(home) == []


@scene
def a_name_that_was_missing_shows_whoever_makes_it(home, a, b):
    sh("mkdir 1 2 3 4", home)
    age()
    names = [f"{directory}/{name}" for directory in "1234" for name in "fg"]
    assert not any(a(home / name).exists() for name in names * 2)
    sh("echo 1 >1/f; mkdir 2/f; echo 4 >4/f", home)
    sh("echo 4 >>4/f", a(home))
    with a(home / "3/f").open("w") as file:
        (home / "3/g").touch(), a.barrier()
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").endswith("3/f")
    assert [name for name in names if a(home / name).exists()] == ["1/f", "2/f", "3/f", "3/g", "4/f"]
    assert (home / "4/f").read_text() == "4\n4\n"


CROSSING = """
import fcntl, sys
file, mine = open("f", "r+"), int(sys.argv[1]); fcntl.lockf(file, fcntl.LOCK_EX, 1, mine); print(flush=True); input()
try: fcntl.lockf(file, fcntl.LOCK_EX, 1, 1 - mine)
except OSError as error: sys.exit(error.errno)
"""


@scene
def a_deadlock_within_a_node_fails_one_call(home, a, b):
    (home / "f").touch()
    jobs = [subprocess.Popen([sys.executable, "-ISc", CROSSING, n], cwd=a(home), stdin=-1, stdout=-1) for n in "01"]
    for job in jobs:
        job.stdout.readline()
    for job in jobs:
        os.write(job.stdin.fileno(), b"\n")
    assert sorted(job.wait() for job in jobs) == [0, errno.EDEADLK]


@scene
def git_clones_with_hard_links(home, a, b):
    commit = "git -c user.name=a -c user.email=a@b commit -qm a"
    sh(f"git init -q one; cd one; seq 9 >a; git add a; {commit}; git clone -q . ../two", a(home))
    assert sh("find two/.git/objects -type f -links 2", home).count("\n") == 3


@scene
def a_named_pipe_that_its_job_has_removed_answers_as_at_home(home, a, b):
    def answers(place):
        os.mkfifo(place / "pipe")
        with open(place / "pipe", "r+b", 0) as pipe:
            (place / "pipe").unlink()
            fd = pipe.fileno()
            return os.fstat(fd).st_nlink, os.listxattr(fd), os.access(f"/proc/self/fd/{fd}", os.W_OK)

    assert answers(a(home)) == answers(home)
    assert not a.barrier().lost


@scene
def a_working_directory_that_its_job_has_removed_has_no_links(home, a, b):
    for remove in ("rmdir ../d", "mkdir ../e; mv -T ../e ../d"):
        assert sh(f"mkdir d; cd d; {remove}; stat -c %h .; ls -A", a(home)) == "0\n"


@scene
def a_job_that_waits_for_home_within_execve_can_be_killed(home, a, b):
    script = (
        "import os; fd = os.open('f', 65); print(flush=True); input(); os.write(fd, b'x'); os.execl('/bin/true', 't')"
    )
    job = subprocess.Popen([sys.executable, "-ISc", script], cwd=a(home), stdin=-1, stdout=-1)
    job.stdout.readline()
    with server_stopped():
        os.write(job.stdin.fileno(), b"\n")
        wait_for(lambda: a.view.standing(a.door.grant).stalled_s > 0.5)
        job.kill()
        assert job.wait(20) == -signal.SIGKILL


@scene
def the_arrival_of_a_job_syncs_also_the_disks_that_its_node_has_not_used(home, a, b):
    with stalling_mount(home):
        (home / "disk/f").write_text("old")
        with (home / "net/f").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
            pages[:], expires = b"new", time.monotonic() + 25  # after 30 s the kernel writes a page back by itself
            a.ask(lambda grant: view_calls.Barrier(grant, arriving=True))
            wait_for(lambda: (home / "disk/f").read_text() == "new")
            assert time.monotonic() < expires


def among_colleagues(project):
    """It takes a directory with files of several owners and groups, which only root can make."""

    def work(home, a, b):
        owners = "stat -c '%n %u %g %a' . *; find . -uid $(id -u) | sort"
        assert sh(owners, a(project)) == sh(owners, project)
        sh("cp -p private copy; chgrp $(id -g) common; echo more >>theirs; echo more >>of-root", a(project))
        with open(a(f"{project}/theirs"), "r+b", buffering=0) as file:
            assert os.fstat(file.fileno()).st_uid != os.getuid()
            file.truncate(2)
            os.utime(file.fileno())
        sh("seq 9999 >theirs", project)
        a.barrier()
        with open(a(f"{project}/theirs"), "rb") as file:
            assert mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[-5:] == b"9999\n"
        sh("printf '#!/bin/sh\\necho ran' >own.tmp; chmod +x own.tmp", project)
        a.barrier()
        assert sh("./own.tmp", a(project)) == "ran\n"
        sh("mv theirs moved; rm moved of-root; find . -name '*.tmp' -uid $(id -u) -delete", a(project))

    main([], {"among_colleagues": work})


def can_abort(place):
    """Without fusectl, only a recent kernel lets a user do that."""
    place.mkdir()
    with open(fuse.mount("probe", str(place)), "rb", 0), contextlib.suppress(PermissionError):
        syscalls.abort_mount(str(place))
        return True
    syscalls.unmount(str(place))
    return os.path.ismount("/sys/fs/fuse/connections")


@scene
def the_jobs_of_a_view_end_if_it_is_killed_while_a_notice_waits_for_them(home, a, b):
    """The write makes the view drop the file's pages, and the read has locked one of them."""
    if not can_abort(home / "probe"):
        return
    sh("head -c 5M /dev/zero >f", home)
    node = Node("doomed")
    with node(home / "f").open("rb") as source, open(os.open(node(home / "f"), os.O_WRONLY), "wb") as sink:
        threads = Path(f"/proc/{node.view.pid()}/task")
        source.seek(3 << 20), os.fstat(source.fileno())
        with server_stopped():
            jobs = [subprocess.Popen(["head", "-c1"], stdin=source, stderr=subprocess.DEVNULL)]
            wait_for(lambda: node.view.standing(node.door.grant).view_stalled_s)
            jobs.append(subprocess.Popen(["/bin/echo"], stdout=sink, stderr=subprocess.DEVNULL))
            wait_for(lambda: jobs[1].pid in node.view.standing(node.door.grant).waiting)
            wait_for(lambda: any(") D " in (thread / "stat").read_text() for thread in threads.iterdir()))
            os.kill(node.view.pid(), signal.SIGKILL)
            assert [job.wait(20) for job in jobs] == [1, 1]
        for file in (source, sink):
            with contextlib.suppress(OSError):
                file.close()


if __name__ == "__main__":
    main(sys.argv[1:], TRAPS)
