"""Locks on home's files while their job moves, with a rival at home that tries for them all the time."""

import contextlib
import os
import socketserver
import subprocess
import sys
import threading

import pytest

from omcore.common import faults
from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import OMVIEW
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="no FUSE"),
]

COMMON = """
import fcntl, os, socket, sqlite3, struct, sys
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, LOCK_UN, flock, lockf
os.chdir(sys.argv[1])
def opened(name): return os.open(name, os.O_RDWR | os.O_CREAT)
def ofd(fd, kind): fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", kind, 0, 0, 0, 0))
"""
JOB = COMMON + "for line in sys.stdin: exec(line); print('done', flush=True)"
RIVAL = f"""{COMMON}
import select
def tries(name):
    fd = opened(name)
    try:
        flock(fd, LOCK_EX | LOCK_NB) if "flock" in name else lockf(fd, LOCK_EX | LOCK_NB, 1, 5)
    except BlockingIOError:
        return False
    finally:
        os.close(fd)
    return True
won = set()
while True:
    ended = select.select([0], [], [], 0.0005)[0]
    won |= set(filter(tries, sys.argv[2:]))
    if ended:
        sys.exit(print(*sorted(won)))
"""
TAKE = {
    "flock": "a = opened('flock'); flock(a, LOCK_EX)",
    "flock-shared": "b = opened('flock-shared'); flock(b, LOCK_SH)",
    "ofd": "c = opened('ofd'); ofd(c, fcntl.F_WRLCK)",
    "posix": "d = opened('posix'); e = os.dup(d); lockf(d, LOCK_SH, 2); [lockf(d, LOCK_EX, 3, n) for n in (2, 5)]",
    "posix-shared": "f = opened('posix-shared'); lockf(f, LOCK_SH)",
}
CHILD = "r, w = os.pipe(); os.fork() or (os.close(w), os.read(r, 1), os._exit(0))"
UNREAD = (
    "s, t = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in 'st'); "
    "s.bind('\\0s'); t.bind('\\0t'); s.sendto(b'x', '\\0t')"
)
"""The copy loses the sender's name, so that it is refused when it has already taken its locks."""


@pytest.fixture(scope="module")
def hosts(shared):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(faults.VARIABLE, str(shared / "lock-faults"))  # nobody listens there except in `failing`
        for made in lab_of_three(shared, own=(shared / "own-locks",)):
            patch.undo()
            yield made


@contextlib.contextmanager
def failing(hosts, node):
    """Make each restore on this node fail, by deleting images just before it."""

    class Answer(socketserver.BaseRequestHandler):
        def handle(self):
            if self.request.recv(256).decode().split() == ["dest.sealed.before_record", node]:
                subprocess.run(hosts.words(node, "find", "/dev/shm", "-name", "core-*.img", "-delete"), check=True)
            with contextlib.suppress(OSError):
                self.request.send(b"go")

    with socketserver.UnixStreamServer(str(door := hosts.shared / "lock-faults"), Answer) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield
        finally:
            door.unlink()
            server.shutdown()


class Job:
    """A program that carries out each line that it is told."""

    def __init__(self, hosts, name, node="", *options):
        self.hosts, self.name, self.place = hosts, name, str(hosts.shared / "own-locks" / name)
        assert hosts.on("node1", "mkdir", self.place).returncode == 0
        words = "--name", name, "--files", "home", *options, "--", sys.executable, "-ISc", JOB, self.place
        self.process = hosts.start("node1", *words, stdin=subprocess.PIPE)
        self.do("pass")
        if node:
            self.move(node)

    def do(self, *lines):
        for line in lines:
            self.process.stdin.write(f"{line}\n".encode())
            self.process.stdin.flush()
            assert self.process.stdout.readline() == b"done\n", self.process.communicate()

    def move(self, *nodes):
        for node in nodes:
            self.hosts.migrate(self.name, node)

    def stays(self, node, *words):
        refused(self.hosts.omview("node1", "migrate", self.name, node, "--yes"), *words)

    def at_home(self, code, *words):
        return self.hosts.on("node1", sys.executable, "-ISc", code, self.place, *words)

    def rival(self, *names):
        """Return a function that ends the rival, and tells which locks it has ever got."""
        words = self.hosts.words("node1", sys.executable, "-ISc", RIVAL, self.place, *names)
        rival = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        return lambda: (rival.communicate(timeout=30)[0].split(), rival.returncode)

    def end(self):
        self.process.communicate(timeout=30)
        assert self.process.returncode == 0


def test_no_lock_is_free_for_a_moment_between_two_nodes(hosts):
    job = Job(hosts, "between", "node2")
    job.do(*TAKE.values(), CHILD)
    rival = job.rival(*TAKE)
    job.move("node3", "node2", "node3")
    assert rival() == ([], 0)
    job.do("lockf(f, LOCK_EX | LOCK_NB)", "flock(a, LOCK_UN); flock(b, LOCK_UN); ofd(c, fcntl.F_UNLCK); os.close(e)")
    assert job.rival(*TAKE)() == (sorted({*TAKE} - {"posix-shared"}), 0)
    job.end()


@pytest.mark.long
def test_no_lock_is_free_for_a_moment_in_a_rollback(hosts):
    job = Job(hosts, "stays", "node2")
    job.do(*TAKE.values())
    rival = job.rival(*TAKE)
    job.do(UNREAD)
    job.stays("node3", "unread unix datagram")
    job.do("s.close(); t.close()", "g = opened('/run/own'); flock(g, LOCK_EX)")  # now the original must end first
    with failing(hosts, "node3"):
        job.stays("node3", "stays on node2")
    job.move("node3")
    assert rival() == ([], 0)
    job.do("for fd in a, b, c, d, f: os.close(fd)", "open('flock').close()")
    assert job.rival(*TAKE)() == (sorted(TAKE), 0)
    job.end()


def test_no_lock_that_the_server_can_share_is_free_on_the_way_from_home(hosts):
    job, shared = Job(hosts, "leaves"), {*TAKE} - {"posix"}
    job.do(*map(TAKE.get, shared))
    with failing(hosts, "node2"):
        job.stays("node2", "stays on node1")
    rival = job.rival(*shared)
    job.move("node2")
    assert rival() == ([], 0)
    job.do("for fd in a, b, c, f: os.close(fd)", "open('flock').close()")
    assert job.rival(*shared)() == (sorted(shared), 0)
    job.end()


@pytest.mark.long
def test_a_job_stays_away_while_a_program_at_home_waits_for_its_lock(hosts):
    job = Job(hosts, "awaited", "node2")
    job.do(TAKE["flock"])
    waiter = subprocess.Popen(hosts.words("node1", "flock", f"{job.place}/flock", "true"))
    waits = f'until grep -q -- "-> FLOCK.*:$(stat -c %i {job.place}/flock) " /proc/locks; do sleep 0.02; done'
    assert hosts.on("node1", "sh", "-c", waits).returncode == 0
    job.stays("home", "waits for one of its locks")
    job.move("node3")
    assert waiter.poll() is None
    job.end()
    assert waiter.wait(30) == 0


@pytest.mark.long
def test_a_lock_that_only_a_mapping_keeps_is_not_left_behind(hosts):
    job = Job(hosts, "mapped", "node2")
    job.do(TAKE["flock"], "import ctypes; os.write(a, b'x'); ctypes.CDLL(None).mmap(0, 1, 1, 1, a, 0); os.close(a)")
    job.stays("node3", "and then closed it")
    job.end()


@pytest.mark.long
def test_a_lock_on_a_directory_keeps_a_job_at_home_and_brings_back_one_that_is_away(hosts):
    job = Job(hosts, "directory")
    job.do(lock := "a = os.open('.', os.O_RDONLY); flock(a, LOCK_EX)")
    job.stays("node2", "has locked the directory")
    job.do("os.close(a)")
    job.move("node2")
    job.do(lock, "assert socket.gethostname() == 'node1'")
    job.end()


@pytest.mark.long
def test_locks_leave_home_and_return(hosts):
    job = Job(hosts, "returns")
    job.do(*TAKE.values(), CHILD)
    for node in ("node2", "node3", "home"):
        job.move(node)
        assert job.rival(*TAKE)() == ([], 0)
    job.end()
    assert job.rival(*TAKE)() == (sorted(TAKE), 0)


WRITER = f"""{COMMON}
import select
base, count = sqlite3.connect("base", timeout=0.01, isolation_level=None), 0
while not select.select([0], [], [], 0.002)[0]:
    try:
        base.execute("insert into t values ('rival')")
        count += 1
    except sqlite3.OperationalError:
        pass
base.close()
print(count)
"""
COUNT = (
    COMMON
    + """base = sqlite3.connect("base")
print(*base.execute("select total(who = 'job'), total(who = 'rival') from t").fetchone())
print(*base.execute("pragma integrity_check").fetchone())"""
)


@pytest.mark.parametrize("mode", [pytest.param("delete", marks=pytest.mark.long), "wal"])
def test_sqlite_loses_no_commit_in_a_move_within_a_transaction(hosts, mode):
    job, insert = Job(hosts, mode, "node2"), "base.execute(\"insert into t values ('job')\")"
    job.do("base = sqlite3.connect('base', timeout=30)", f"base.execute('pragma journal_mode = {mode}')")
    job.do("base.execute('create table t (who)')", insert)
    words = hosts.words("node1", sys.executable, "-ISc", WRITER, job.place)
    rival = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    for node in ("node3", "node2", "node3"):
        job.move(node)
        job.do("base.commit()", insert)
    job.stays("home", "is in a transaction on")
    job.do("base.commit()", "base.close()")
    commits = int(rival.communicate(timeout=30)[0])
    job.end()
    assert job.at_home(COUNT).stdout == f"4.0 {commits}.0\nok\n"


@pytest.mark.long
def test_a_second_connection_after_a_move_fails_instead_of_undoing_the_first(hosts):
    job = Job(hosts, "twice", "node2")
    job.do("base = sqlite3.connect('base'); base.executescript('pragma journal_mode = wal; create table t (who)')")
    assert "/base by its device and inode numbers" in hosts.migrate(job.name, "node3")["losses"][0]
    _, errors = job.process.communicate(b"sqlite3.connect('base').execute('select * from t')\n", timeout=30)
    assert job.process.returncode
    assert b"disk I/O error" in errors or b"opened the SQLite database" in errors


@pytest.mark.long
def test_a_process_that_holds_a_lock_stays_in_its_job(hosts):
    job = Job(hosts, "parent", "node2")
    child = "flock(opened('flock'), LOCK_EX), open('pid', 'w').write(str(os.getpid())), print('done', flush=True)"
    job.do(f"import time; os.fork() or ({child}, time.sleep(600))")
    assert job.process.stdout.readline() == b"done\n"  # parent and child both say so, in any order
    pid = job.at_home(COMMON + "print(open('pid').read())").stdout.strip()
    refused(hosts.omview("node1", "migrate", f"parent/{pid}", "node3"), "holds a lock on")
    assert job.rival("flock")() == ([], 0)
    hosts.end_jobs()
    job.process.communicate(timeout=30)


@pytest.fixture
def expendable(shared):
    yield from lab_of_three(shared, own=(shared / "own-locks",))


@pytest.mark.long
def test_a_job_that_is_restored_from_a_checkpoint_has_its_locks_again(expendable):
    job = Job(expendable, "saved", "node2", "--checkpoint", "1h", "--restart", "ask")
    job.do(*TAKE.values(), "print('done', flush=True); import signal; signal.pause()")
    rival = job.rival(*TAKE)
    assert expendable.omview("node1", "checkpoint", job.name).returncode == 0
    assert rival() == ([], 0)
    subprocess.run([*OMVIEW, "lab", "off", "--name", expendable.name, "node2"], check=True)
    wait_for(lambda: expendable.jobs()[job.name]["state"] != "running")
    restore = "node1", "restore", job.name, "--on", "node3", "--yes"
    refused(expendable.omview(*restore), "which the job had locked", "omview resolve JOB off NODE")
    assert expendable.omview("node1", "resolve", job.name, "off", "node2", "--yes").returncode == 0
    restored = expendable.omview(*restore)
    assert restored.returncode == 0, restored.stderr
    assert job.rival(*TAKE)() == ([], 0)
    expendable.end_jobs()
    job.process.communicate(timeout=30)
