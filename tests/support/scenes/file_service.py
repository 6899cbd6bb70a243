"""A home and its nodes with real mounts.  `python -m` runs scenes, as an ordinary user in namespaces of their own."""

import contextlib
import fcntl
import json
import mmap
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from omcore.capture.tracing import stops
from omcore.files.service.control import FileServer, NodeView
from omcore.files.service.process import SOCKET, ServerTask, ViewTask
from omcore.host.linux import file_calls, syscalls
from omcore.shim import view_calls
from tests.support.waiting import WAIT_S, wait_for

BASE, YOUNG_S = Path("/var/tmp"), 0.2
KEYS = f"{BASE}/keys", f"{BASE}/token", f"{BASE}/later"
SERVER = FileServer(ServerTask(f"{BASE}/server", f"{BASE}/store", ("/mnt",), YOUNG_S, keys=KEYS))
"""It hides the nodes' mounts, which a real home does not have: each node would mount all earlier ones."""
SCENES = {}
_DISK = Path("/mnt/.disk")  # what BASE covers


def scene(function):
    SCENES[function.__name__] = function


def view_for(name, door, cache_bytes=64 << 20, cache="", most_files=100_000):
    return NodeView(
        ViewTask(f"{BASE}/view-{name}", f"{BASE}/cache-{cache or name}", cache_bytes, door.door, most_files)
    )


class Node:
    def __init__(self, name, job="", cache_bytes=64 << 20, cache="", most_files=100_000, independent=False):
        self.job, self.root = job or name, f"/mnt/{name}"
        self.door = SERVER.grant(self.job, (0, 1), name, BASE / f"lease-{name}", "127.0.0.1")
        self.view = view_for(name, self.door, cache_bytes, cache, most_files)
        self.view.admit(self.door)
        attach = view_calls.Attach(self.door.grant, independent)
        _, (mounts,) = view_calls.ask(os.open(self.view.socket, os.O_PATH), attach, 10)
        os.mkdir(self.root)
        syscalls.attach_mounts(mounts, self.root)

    def __call__(self, path):
        return Path(f"{self.root}{path}")

    def ask(self, call):
        return view_calls.ask(os.open(self.view.socket, os.O_PATH), call(self.door.grant), 10)[0].standing

    def barrier(self):
        return self.view.barrier(self.door.grant, 10)


def age():
    """Wait until all files that exist are old."""
    (mark := BASE / "mark").touch()
    wait_for(lambda: time.time() > mark.stat().st_ctime + YOUNG_S)


@contextlib.contextmanager
def real_disk(place):
    """Put a place on the machine's own disk.  All else is on a tmpfs, of which a node keeps nothing for long."""
    with tempfile.TemporaryDirectory(dir=_DISK) as directory:
        syscalls.mount(directory, str(place), flags=syscalls.MS_BIND)
        yield


def sh(text, where):
    return subprocess.run(["sh", "-ec", text], cwd=where, capture_output=True, text=True, check=True).stdout


def server_pid():
    with socket.socket(socket.AF_UNIX) as caller:
        caller.connect(f"{SERVER.task.place}/{SOCKET}")
        return caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)


def signal_server(number):
    os.kill(pid := server_pid(), number)
    if number == signal.SIGSTOP:  # its other threads answer until one of them has taken the signal
        assert stops.wait_until_stopped(pid, time.monotonic() + WAIT_S)


def is_locked(path):
    with open(path) as file, contextlib.suppress(BlockingIOError):
        return bool(fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB))
    return True


@scene
def names_numbers_and_times_are_exact(home, a, b):
    sh("echo 1 >f; ln f g; ln f h; rm h; mkdir d; ln -s ../f d/l; mv d e; touch -a f; echo 2 >x", a(home))
    here, there = (home / "f").stat(), b(home / "e/l").stat()
    assert (there.st_ino, there.st_nlink, there.st_mtime_ns) == (here.st_ino, 2, here.st_mtime_ns)
    file_calls.rename(-100, bytes(a(home / "f")), -100, bytes(a(home / "x")), 2)
    assert (a(home / "f").read_text(), sorted(os.listdir(b(home)))) == ("2\n", ["e", "f", "g", "x"])
    with pytest.raises(FileExistsError):
        b(home / "f").touch(exist_ok=False)


@scene
def a_barrier_shows_changes_of_old_files_also_through_a_later_link(home, a, b):
    sh("mkdir d e; for f in 1 2 3; do echo old >d/$f; done", home)
    age()
    assert sh("cat d/*", a(home)) == "old\n" * 3
    sh("ln d/1 e/1; echo new >e/1; echo new >n; mv n d/2; rm d/3; echo new >d/4", home)
    a.barrier()
    assert sh("cat d/*", a(home)) == "new\n" * 3


@scene
def an_open_file_is_read_to_its_new_end(home, a, b):
    with open(home / "log", "ab", 0) as log, open(a(home / "log"), "rb", 0) as reader:
        for line in (b"1", b"2\n", b"x" * 4093, b"y", b"z" * 70_000):
            log.write(line)
            a.barrier()
            assert reader.read(99_999) == line


@scene
def so_it_is_while_it_goes_on_growing(home, a, b):
    (home / "log").touch()
    with (
        open(a(home / "log"), "rb", 0) as reader,
        subprocess.Popen(["sh", "-c", "while echo abcdef; do sleep 0.001; done >>log"], cwd=home) as writer,
    ):
        try:
            got = b""
            for _ in range(200):
                size = (home / "log").stat().st_size
                a.barrier()
                got += reader.read(999_999)
                assert len(got) >= size
        finally:
            writer.kill()
    assert (home / "log").read_bytes().startswith(got)


@scene
def writers_that_seek_to_the_end_under_a_lock_lose_nothing(home, a, b):
    for name, access in (("only written", os.O_WRONLY), ("also read", os.O_RDWR)):
        (home / name).touch()
        files = [os.open(node(home / name), access) for node in (a, b)]
        for number in range(20):
            fcntl.flock(fd := files[number % 2], fcntl.LOCK_EX)
            os.lseek(fd, 0, os.SEEK_END)
            os.write(fd, b"%d " % number)
            fcntl.flock(fd, fcntl.LOCK_UN)
        for fd in files:
            os.close(fd)
        b.barrier()
        assert (home / name).read_text().split() == [str(number) for number in range(20)], name


@scene
def old_files_cost_no_trip_and_a_new_one_three(home, a, b):
    sh("for f in $(seq 40); do echo $f >$f.py; done", home)
    age()
    for most in (8, 0):
        before = a.view.counts().trips
        assert len(sh("cat *.py; ! test -e missing", a(home)).split()) == 40
        assert a.view.counts().trips - before <= most, (a.view.counts().trips - before, most)
    before = a.view.counts().trips
    a(home / "new").write_text("1")
    assert a.view.counts().trips - before <= 3


@scene
def open_files_and_directories_follow_renames(home, a, b):
    (home / "run").mkdir()
    (home / "run/big").write_bytes(data := os.urandom(5 << 20))
    age()
    directory = os.open(a(home / "run"), os.O_RDONLY)
    with a(home / "run/big").open("rb") as file:
        sh("rm run/big; mv run old; mkdir run", home)
        a.barrier()
        assert file.read() == data
    os.close(os.open("result", os.O_CREAT | os.O_WRONLY, dir_fd=directory))
    os.close(directory)
    assert (home / "old/result").exists()


@scene
def a_running_program_survives_being_overwritten(home, a, b):
    sh("cp /bin/sh sh", home)
    job = subprocess.Popen([a(home / "sh"), "-c", "echo; read x; echo $((6*7))"], stdin=-1, stdout=-1)
    job.stdout.readline()
    sh("cp /bin/false sh", home)
    a.barrier()
    assert job.communicate(b"\n")[0] == b"42\n"
    assert subprocess.call([a(home / "sh")]) == 1


@scene
def mapped_rows_from_two_nodes_are_all_kept(home, a, b):
    (home / "f").write_bytes(bytes(4000))
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(node(home / "f").open("r+b")) for node in (a, b)]
        maps = [stack.enter_context(mmap.mmap(file.fileno(), 0)) for file in files]
        for row in range(100):
            maps[row % 2][row * 40 : row * 40 + 40] = b"x" * 40
        a.barrier(), b.barrier()
        assert (home / "f").read_bytes() == b"x" * 4000


WORK = """
import fcntl, sqlite3
with open("log", "a", 1) as log:
    for lock in (fcntl.flock, fcntl.lockf) * 10:
        with open(lock.__name__, "r+") as file:
            lock(file, fcntl.LOCK_EX); n = int(file.read()); file.seek(0); file.write(str(n + 1)); file.flush()
        log.write("a line\\n")
for name in ("delete", "wal"):
    for n in range(5):
        db = sqlite3.connect(name, timeout=20); db.execute("insert into t values(1)"); db.commit(); db.close()
"""


@scene
def appends_locks_and_sqlite_are_exact_on_three_machines(home, a, b):
    sh("echo 0 >flock; echo 0 >lockf", home)
    for mode in ("delete", "wal"):
        with contextlib.closing(sqlite3.connect(home / mode)) as db:
            db.executescript(f"pragma journal_mode={mode}; create table t(x)")
    jobs = [subprocess.Popen([sys.executable, "-ISc", WORK], cwd=place) for place in (a(home), b(home), home)]
    assert [job.wait() for job in jobs] == [0, 0, 0]
    assert sh("cat flock; echo; cat lockf; echo; grep -cx 'a line' log", home).split() == ["30", "30", "60"]
    for mode in ("delete", "wal"):
        assert sqlite3.connect(home / mode).execute("select count(*) from t").fetchone() == (15,)


@scene
def a_lock_moves_without_a_gap(home, a, b):
    source, destination = Node("source", "moving"), Node("destination", "moving")
    with source(home / "f").open("w") as old, destination(home / "f").open() as new:
        fcntl.flock(old, fcntl.LOCK_EX)
        assert len(source.ask(view_calls.OfferLocks).locks) == 1
        old.close(), source.barrier()
        assert is_locked(home / "f")
        assert is_locked(a(home / "f"))
        fcntl.flock(new, fcntl.LOCK_EX | fcntl.LOCK_NB)
        destination.ask(view_calls.SettleLocks), destination.barrier()
        assert is_locked(home / "f")
    destination.barrier()
    assert not is_locked(home / "f")


@scene
def a_fenced_job_cannot_write_and_loses_its_locks(home, a, b):
    node = Node("fenced")
    SERVER.grant("another", (0, 1), "fenced", BASE / "lease-another", "127.0.0.1")
    (home / "lock").touch()
    with node(home / "lock").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        SERVER.fence("fenced", (0, 1))
        assert not is_locked(home / "lock")
    with pytest.raises(OSError, match="Input/output"):
        node(home / "f").touch()
    assert (os.listdir(home), bool(node.barrier().lost)) == (["lock"], True)


@scene
def hidden_keys_and_live_sockets_are_out_of_reach(home, a, b):
    sh("mkdir keys; echo secret >keys/key; echo secret >token", BASE)
    assert os.listdir(a(BASE / "store")) == os.listdir(a("/proc")) == []
    keys, token, later = map(a, KEYS)
    for attempt in (keys.iterdir, (keys / "key").stat, (keys / "no").stat, token.read_text, token.unlink, later.mkdir):
        with pytest.raises(PermissionError):
            attempt()
    os.mkfifo(home / "pipe")
    with socket.create_server(f"{home}/socket", family=socket.AF_UNIX):
        for attempt in (a(home / "socket").unlink, a(home / "pipe").read_text):
            with pytest.raises(OSError):
                attempt()


@scene
def the_cache_is_bounded_and_damage_to_it_shows_nowhere(home, a, b):
    with real_disk(home):
        damage_the_cache(home)


def damage_the_cache(home):
    sh("for f in $(seq 12); do head -c 1500000 /dev/urandom >$f; done", home)
    age()
    right, first = sh("cat * | cksum", home), Node("first", cache_bytes=8 << 20)
    assert sh("cat * | cksum", first(home)) == right
    blocks = list((BASE / "cache-first").glob("*.[01]"))
    assert 0 < sum(block.stat().st_size for block in blocks) <= 8 << 20
    for block in blocks:
        block.write_bytes(bytes(block.stat().st_size))
    assert sh("cat * | cksum", Node("second", cache="first")(home)) == right


@scene
def a_view_forgets_what_is_not_in_use_and_needs_no_watch(home, a, b):
    sh("for d in $(seq 30); do mkdir $d; (cd $d; touch $(seq 100)); done; mkdir big; cd big; touch $(seq 4200)", home)
    age()
    limit = Path("/proc/sys/user/max_inotify_watches")
    before = limit.read_text()
    limit.write_text("0")
    try:
        node = Node("small", most_files=500)
        assert len(sh("find [0-9]* -type f -size 0", node(home)).split()) == 3000
        assert node.view.counts().files < 2000
        assert len(set(os.listdir(node(home / "big")))) == 4200
        assert node(home / "1/1").read_text() == ""
        (home / "1/1").write_text("new")
        node.barrier()
        assert node(home / "1/1").read_text() == "new"
    finally:
        limit.write_text(before)


@scene
def holes_deleted_files_and_git_work(home, a, b):
    sh("truncate -s 64M sparse; echo x >>sparse; fallocate -l 1M room", a(home))
    assert sh("tar -cSf - sparse | wc -c; du -k room", b(home)) == sh("tar -cSf - sparse | wc -c; du -k room", home)
    with a(home / "deleted").open("w+b", 0) as file:
        a(home / "deleted").unlink()
        file.write(b"ab")
        assert (os.pread(file.fileno(), 9, 0), os.fstat(file.fileno()).st_nlink) == (b"ab", 0)
    git = "git init -q .; seq 9 >a; git add a; git -c user.name=a -c user.email=a@b commit -qm a; git gc -q; git fsck"
    if shutil.which("git"):  # the machines with other kernels have none
        sh(f"mkdir repository; cd repository; {git}", a(home))
        assert sh("git show HEAD:a", b(home / "repository")) == sh("seq 9", home)


@scene
def a_waiting_process_can_be_killed(home, a, b):
    job = subprocess.Popen(["sh", "-c", "echo; read x; : >f"], cwd=a(home), stdin=-1, stdout=-1)
    job.stdout.readline()
    signal_server(signal.SIGSTOP)
    try:
        job.stdin.close()
        while job.pid not in a.view.standing(a.door.grant).waiting:
            assert job.poll() is None
        job.kill()
        assert job.wait(3) == -signal.SIGKILL
    finally:
        signal_server(signal.SIGCONT)


@scene
def a_file_can_be_made_at_the_top_of_a_mount_that_nobody_has_looked_at(home, a, b):
    syscalls.mount("disk", str(home), "tmpfs")
    os.close(os.open(Node("fresh")(home / "new"), os.O_WRONLY | os.O_CREAT))
    assert os.listdir(home) == ["new"]


@scene
def a_job_that_held_a_lock_when_its_server_ended_is_lost(home, a, b):
    """Another program may have had that lock, and left no trace."""
    holder = Node("holder")
    with open(holder(home / "lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        signal_server(signal.SIGKILL)
        sh("flock lock true", home)
        SERVER.review()
        assert "lost its lock" in holder.barrier().lost
        assert not b.barrier().lost
        with contextlib.suppress(OSError):  # as all its requests, this one fails
            lock.close()


@scene
def a_new_server_continues_unless_a_crash_may_have_lost_a_write(home, a, b):
    writer, reader = Node("writer"), Node("reader")
    (home / "input").write_text("old")
    assert reader(home / "input").read_text() == "old"
    script = "exec 3>out; printf 1 >&3; echo; read x; printf 2 >&3"
    job = subprocess.Popen(["sh", "-c", script], cwd=writer(home), stdin=-1, stdout=-1)
    job.stdout.readline(), writer.barrier(), signal_server(signal.SIGKILL)
    (home / "input").write_text("new")
    job.stdin.close(), SERVER.review(), reader.barrier(), job.wait()
    assert ((home / "out").read_text(), reader(home / "input").read_text()) == ("12", "new")
    assert not writer.barrier().lost
    signal_server(signal.SIGKILL)
    (home / "boot").write_text("another boot")
    syscalls.mount(str(home / "boot"), "/proc/sys/kernel/random/boot_id", flags=syscalls.MS_BIND)
    SERVER.review()
    assert ("crashed" in writer.barrier().lost, reader.barrier().lost) == (True, "")


def main(names, scenes=SCENES, most_s=60):
    uid, gid = os.getuid(), os.getgid()
    syscalls.unshare(syscalls.CLONE_NEWUSER | syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID)
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
        Path("/proc/self", name).write_text(text)
    if os.fork():
        os.wait()
        return
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    syscalls.mount("scenes", "/mnt", "tmpfs")
    _DISK.mkdir()
    syscalls.mount(str(BASE), str(_DISK), flags=syscalls.MS_BIND | syscalls.MS_REC)
    syscalls.mount("scenes", str(BASE), "tmpfs")
    signal.signal(signal.SIGALRM, lambda *_: os._exit(1))
    nodes = Node("a"), Node("b")
    for name in names or scenes:
        signal.alarm(most_s)
        (home := BASE / name).mkdir()
        for node in nodes:  # as a pod has at its start; a node may still hold the listing from the last scene
            node.barrier()
        try:
            with ThreadPoolExecutor() as pool:  # views take the first thread for a shim that is building a root
                pool.submit(scenes[name], home, *nodes).result()
            trouble = "".join(log.read_text() for log in BASE.glob("*/log") if log.parent.name not in scenes)
        except BaseException:
            trouble = traceback.format_exc() + "".join(log.read_text()[-1500:] for log in BASE.glob("[sv]*/log"))
        print(json.dumps([name, trouble]), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
