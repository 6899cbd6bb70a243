"""Run by test_pod_rootless.py as an ordinary user, with that user's own Python: no pytest in here."""

from __future__ import annotations

import asyncio
import functools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from omcore.capture.temp_files.home_search import PLACES
from omcore.errors import CheckpointFailed, ImageRefused
from omcore.files.scratch import Settled, settle
from omcore.host.linux import procfs
from omcore.pods.control.part import Departure
from omcore.protocol import frames
from omcore.shim.protocol import Scratch
from omcore.types import RunSpec
from tests.support.pods.kit import LIMIT_S, SYSTEM_V, Job, Sink, home

PRIVILEGES = "grep -E '^(Cap|NoNew)' /proc/self/status; echo listed"


BREAK_OUT = """
import ctypes, os, subprocess, sys
libc = ctypes.CDLL(None, use_errno=True)
NESTED = '''mount -t tmpfs own /mnt && mkdir /mnt/plain /mnt/empty /mnt/overlay /mnt/moved && echo nested
above=$(dirname $1) name=$(basename $1)
umount $1; umount -l $1; umount -l /run; umount -l /proc; mount --move $1 /mnt/moved; mount --bind $above /mnt/plain
mount -t overlay -o lowerdir=$above:/mnt/empty own /mnt/overlay
cat $1/key /mnt/*/$name/key /proc/1/root$1/key; grep -L omview-pod /proc/1/comm'''
def tries():
    won = []
    def may(what, act):
        try:
            if act():
                won.append(what)
        except OSError:
            pass
    may("trace the shim", lambda: libc.ptrace(0x4206, 1, 0, 0) == 0)
    may("read its memory", lambda: open("/proc/1/mem", "rb").read(1) is not None)
    may("see its descriptors", lambda: os.listdir("/proc/1/fd") is not None)
    may("enter its namespaces", lambda: libc.setns(os.open("/proc/1/ns/mnt", os.O_RDONLY), 0) == 0)
    may("uncover it in namespaces of its own", lambda: subprocess.run(
        ["unshare", "-Urm", "sh", "-c", NESTED, "-", sys.argv[1]], capture_output=True).stdout != b"nested\\n")
    may("make a mount namespace", lambda: libc.unshare(0x20000) == 0)
    may("uncover what is masked", lambda: libc.umount2(sys.argv[1].encode(), 2) == 0)
    may("mount", lambda: libc.mount(b"x", b"/run", b"tmpfs", 0, None) == 0)
    may("become root", lambda: libc.setuid(0) == 0)
    may("become root by a program", lambda: b"uid=0" in subprocess.run(
        ["su", "-c", "id"], stdin=subprocess.DEVNULL, capture_output=True).stdout)
    may("see what is masked", lambda: os.listdir(sys.argv[1]))
    for number in (9, 19, 15):
        os.kill(1, number)  # the kernel lets PID 1 be deaf to its own namespace
    more = [fd for fd in os.listdir("/proc/self/fd") if int(fd) > 3]  # 3 is what lists them
    print(won, more, flush=True)
for _ in range(3):
    tries()
    sys.stdin.readline()
"""


def said(job: Job, lines: int) -> Callable[[], object]:
    """Whether it has said so many lines, or nothing more will come."""
    return lambda: job.sink.out().count(b"\n") == lines or job.sink.ended


async def breaking_out() -> None:
    """Attack case 29: a job tries all it can against its pod, before the first hop and after each of two."""
    async with home() as here:
        secret = here.path / "secret"
        secret.mkdir()
        (secret / "key").write_text("key")
        here.masks = (str(secret),)
        job = await here.start([sys.executable, "-c", BREAK_OUT, str(secret)])
        for hop in range(1, 4):
            await job.sink.until(said(job, hop))
            assert job.sink.out().splitlines()[-1] == b"[] []", job.sink.out() + job.sink.out("err")
            if hop < 3:
                await job.hop()
            job.type(b"\n")
        assert await job.sink.status() == 0


async def numbered() -> None:
    """A job begins to count where it is told, and goes on after each move without a number twice."""
    async with home() as here:
        sink = Sink()
        job = await here.start(["true"])
        assert await job.sink.status() == 0
        job.pod = sink.pod = await here.pod(sink)
        job.sink = sink
        say = "echo $$; while read line; do sh -c 'echo $$'; done"
        await job.pod.start(RunSpec(("sh", "-c", say), "/", ("PATH=/usr/bin:/bin",)), first=30_000)
        for count in range(2, 4):
            job.type(b"go\n")
            await sink.until(said(job, count))
            await job.hop()
        job.type(b"go\n")
        job.eof()
        assert await sink.status() == 0
        numbers = [int(word) for word in sink.out().split()]
        assert numbers[0] == 30_000
        assert numbers == sorted(set(numbers))
        assert numbers[-1] < 30_100


async def scratched() -> None:
    """Its files in /tmp go to a node with another /tmp and come back, and come home at the end."""
    place = Path(tempfile.mkdtemp(dir="/tmp"))
    since = time.time_ns()
    async with home() as here:
        job = await here.start(["sh"])
        job.type(f"cd {place}; exec 3>open; echo one >&3; echo one > closed; cd /; echo up\n".encode())
        await job.sink.until(said(job, 1))
        for places in (PLACES, ()):
            here.apart = places
            other, images = await here.pod(job.sink), here.images()
            await job.pod.dump(images, 60, scratch=Scratch(places, since))
            await other.restore(images, 60)
            await job.pod.retire()
            await job.go_on(other)
            job.type(f"echo two >&3; echo two >> {place}/closed; cat {place}/open; echo up\n".encode())
            await job.sink.until(said(job, 4 if places else 8))
            assert (place / "open").read_text() == ("one\n" if places else "one\ntwo\ntwo\n")
        here.apart = PLACES
        other, images = await here.pod(job.sink), here.images()
        await job.pod.dump(images, 60, scratch=Scratch(PLACES, since))
        await other.restore(images, 60)
        await job.pod.retire()
        await job.go_on(other)
        job.type(f"echo result > {place}/result; rm {place}/closed; exit 3\n".encode())
        assert await job.sink.status() == 3
        last = here.images()
        assert await other.bring(last) > 0
        assert settle(str(last)) == Settled()
        assert sorted(os.listdir(place)) == ["open", "result"]
        assert (place / "result").read_text() == "result\n"
    shutil.rmtree(place)


async def counting() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "while read x; do echo $x; echo e$x >&2; done; exit 7"])
        for hop in range(3):
            job.type(b"%d\n" % hop)
            await job.hop()
        job.eof()
        assert await job.sink.status() == 7
        assert job.sink.out() == b"0\n1\n2\n"
        assert job.sink.out("err") == b"e0\ne1\ne2\n"


async def terminal() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"], tty=(0, 1, 2))
        await job.hop()
        job.type(b"\x1a")
        await job.sink.until(lambda: job.sink.stopped == signal.SIGTSTP)
        await job.hop()
        job.kill(signal.SIGCONT)
        await job.sink.until(lambda: job.sink.stopped == 0)
        job.type(b"\x03")
        assert await job.sink.status() == -signal.SIGINT


async def undone() -> None:
    async with home() as here:
        job = await here.start(["bash", "-c", "read x; echo $x | cat; exit 3"])
        await job.pod.dump(here.images(), 20)
        await job.pod.undo()
        job.type(b"back\n")
        assert await job.sink.status() == 3
        assert job.sink.out() == b"back\n"


async def privileges() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", f"{PRIVILEGES}; read x; {PRIVILEGES}"])
        await job.sink.until(lambda: b"listed" in job.sink.out())
        await job.hop()
        job.type(b"\n")
        assert await job.sink.status() == 0
        for half in job.sink.out().split(b"listed\n")[:2]:
            values = dict(text.split(b":\t") for text in half.splitlines())
            assert values.pop(b"NoNewPrivs") == b"1"
            assert set(values.values()) == {b"0" * 16}, values
        assert job.sink.out().count(b"listed") == 2


async def doctored() -> None:
    """Attack case 23, in a user namespace: more tasks than the manifest names, another group, what CRIU refuses."""
    async with home() as here:
        for how in ("extra task", "gid", "capability", "root"):
            job = await here.start(["sh", "-c", "read x; echo $x; exit 6"])
            images = here.images()
            await job.pod.dump(images, 20)
            relay = images / "relay.img"
            state = frames.unpack(relay.read_bytes())
            task, papers = next(iter(state["papers"].items()))
            if how == "extra task":
                del state["papers"][task]
            elif how == "gid":
                papers[1] = papers[1].replace(str(os.getgid()), "5")
            elif how == "capability":  # the papers come from the source, and say nothing against it
                core = next(images.glob("core-*.img"))
                none = bytes((11 << 3, 0, 12 << 3, 0))  # the end of the effective set, the start of the bounding set
                assert none in core.read_bytes()
                core.write_bytes(core.read_bytes().replace(none, none[:-1] + b"\x01"))
            else:
                core = next(images.glob("core-*.img"))
                data = core.read_bytes()
                creds = bytes((1 << 3,)) + varint(os.getuid())
                assert creds in data
                core.write_bytes(data.replace(creds, creds[:1] + b"\x80" * (len(creds) - 2) + b"\x00"))  # uid 0
            relay.write_bytes(frames.pack(state))
            other = await here.pod(Sink())
            refused = await asyncio.gather(other.restore(images, 20), return_exceptions=True)
            assert isinstance(refused[0], CheckpointFailed), how
            assert isinstance(refused[0], ImageRefused) == (how != "root"), refused[0].text
            await other.retire()
            await job.pod.undo()
            job.type(b"on\n")
            assert await job.sink.status() == 6


def varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes((*out, number))


async def threads() -> None:
    script = (
        "import ctypes, threading, sys\n"
        "done = threading.Event()\n"
        "workers = [threading.Thread(target=done.wait) for _ in range(4)]\n"
        "polls = threading.Thread(target=ctypes.CDLL(None).poll, args=(None, 0, -1), daemon=True)\n"
        "[w.start() for w in (*workers, polls)]\n"
        "print('up', flush=True); sys.stdin.readline(); done.set(); [w.join() for w in workers]\n"
        "sys.exit(6 if polls.is_alive() else 7)\n"
    )
    async with home() as here:
        job = await here.start([sys.executable, "-c", script])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        await job.hop()
        job.type(b"\n")
        assert await job.sink.status() == 6


SHARED = """
import multiprocessing as mp, os, resource, signal, sys
from multiprocessing import shared_memory
def work(memory, lock, go, total):
    while not memory.buf[1 << 20]:
        more = go.acquire(timeout=0.001)
        with lock:
            total.value += 1
            memory.buf[0] += more
def most(number):
    resource.setrlimit(resource.RLIMIT_NOFILE, (number, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
mp.set_start_method("fork")
memory = shared_memory.SharedMemory(create=True, size=2 << 20)
memory.unlink()
lock, go, total = mp.Lock(), mp.Semaphore(0), mp.Value("L", 0, lock=False)
workers = [mp.Process(target=work, args=(memory, lock, go, total)) for _ in range(3)]
[worker.start() for worker in workers]
print("up", flush=True)
for line in sys.stdin:
    if line == "stop\\n":
        os.kill(workers[0].pid, signal.SIGSTOP)
        os.waitid(os.P_PID, workers[0].pid, os.WSTOPPED)
    elif line == "go\\n":
        os.kill(workers[0].pid, signal.SIGCONT)
    elif line == "few\\n":
        few = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        most(len(os.listdir("/proc/self/fd")) - 1)
    elif line == "many\\n":
        most(few)
    before = total.value
    [go.release() for _ in range(5)]
    while total.value < before + 100 or memory.buf[0] % 5:
        pass
    while (state := open(f"/proc/{workers[0].pid}/stat").read().split()[2]) == "R":
        os.sched_yield()
    print(memory.buf[0], os.pread(memory._fd, 1, 0)[0], state == "T")
    sys.stdout.flush()
memory.buf[1 << 20] = 1
[worker.join() for worker in workers]
sys.exit(sum(worker.exitcode for worker in workers) + 6)
"""
"""Processes that work on memory without a name all the time, guarded by a semaphore without one."""


async def shared() -> None:
    async with home() as here:
        (here.path / "shared.py").write_text(SHARED)
        job = await here.start([sys.executable, str(here.path / "shared.py")])
        await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
        for count, word in enumerate(("few", "stop", "many", "go", "on", "on"), 1):
            job.type(word.encode() + b"\n")
            await job.sink.until(said(job, count + 1))
            assert job.sink.out().splitlines()[-1].decode() == f"{count * 5} {count * 5} {word in ('stop', 'many')}"
            if word in ("few", "stop"):  # no descriptor is left to it, so CRIU fails, and nothing is changed
                refused = ""
                try:
                    await job.pod.dump(here.images(), 20)
                except CheckpointFailed as error:
                    refused = error.text
                assert refused
            else:
                await job.hop()
        job.eof()
        assert await job.sink.status() == 6


REPLACED = """
import ctypes, os, shutil, sys
shutil.copy(next(line.split()[5] for line in open("/proc/self/maps") if "/libc.so" in line), sys.argv[1])
library = ctypes.CDLL(sys.argv[1])
os.unlink(sys.argv[1])
print("up", flush=True)
sys.stdin.readline()
sys.exit(library.abs(-6))
"""


async def replaced() -> None:
    """A library that an update took away from under its program."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", REPLACED, str(here.path / "old.so")])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        await job.hop()
        job.type(b"\n")
        assert await job.sink.status() == 6


async def brought() -> None:
    async with home() as here:
        tool = here.bring("/bin/sh", here.path / "place")
        look = f"ls -F {tool.parent}; cat {tool.parent}/link {tool.parent}/below/deep; ls {here.path}/store1"
        write = f"(echo > {tool.parent}/new) 2>&1"
        job = await here.start([str(tool), "-c", f"while read x; do {look}; echo; {write}; done; exit 4"])
        for _ in range(2):
            await job.hop()
            job.type(b"\n")
        job.eof()
        assert await job.sink.status() == 4
        lines = job.sink.out().decode().splitlines()
        half = lines[: len(lines) // 2]
        assert lines[len(half) :] == half
        assert half[:5] == ["below/", "link@", "other", "tool*", "otherdeep"], half  # and nothing of the store
        assert len(half) == 6, half
        assert "Read-only file system" in half[5], half
        assert sorted(os.listdir(tool.parent)) == ["below", "link", "other"]  # nothing of it outside


def _said(job: Job, times: int) -> bool:
    return job.sink.out().count(b"done\n") == times


def _is_locked(path: Path, patience_s: float = 0) -> bool:
    return subprocess.run(["flock", "--wait", str(patience_s), path, "true"], check=False).returncode == 1


async def homes_files() -> None:
    place = Path(tempfile.mkdtemp(dir="/var/tmp"))
    try:
        (place / "hidden").mkdir()
        (place / "hidden" / "key").write_text("secret")
        (place / "script").write_text(
            "exec 3>>$1/log; n=0\n"
            "while read x; do n=$((n+1)); echo $n >&3; cat $1/note; ls $1/hidden\n"
            "grep ' / ' /proc/mounts; echo done; done\n"
            "exit 8\n"
        )
        async with home() as here:
            job = await here.start(["sh", str(place / "script"), str(place)])
            for hop in range(4):
                (place / "note").write_text(f"note {hop}\n")
                if hop == 1:
                    await here.start_file_server(str(place / "hidden"))
                if hop == 3:
                    here.home = None  # and home again
                await job.hop()
                said = len(job.sink.out())
                job.type(b"\n")
                await job.sink.until(functools.partial(_said, job, hop + 1))
                out = job.sink.out()[said:].decode()
                assert f"note {hop}\n" in out, out
                assert ("omview-home" in out) == (hop in (1, 2)), out
                assert ("key" in out) == (hop in (0, 3)), out
                # What it wrote is here before it went on, and comes once.
                assert (place / "log").read_text() == "".join(f"{n + 1}\n" for n in range(hop + 1))
            job.eof()
            assert await job.sink.status() == 8
            await here.start_file_server()
            job = await here.start(["flock", str(place / "lock"), "sh", "-c", "echo done; read x"])
            await job.sink.until(functools.partial(_said, job, 1))
            other, images = await here.pod(job.sink), here.images()
            await job.pod.dump(images, 20, hand_over=True, moves=True)
            await other.restore(images, 20)
            await job.pod.retire()
            assert _is_locked(place / "lock")
            await job.go_on(other)
            assert _is_locked(place / "lock")
            job.type(b"\n")
            assert await job.sink.status() == 0
            assert not _is_locked(place / "lock", patience_s=LIMIT_S)
    finally:
        shutil.rmtree(place)


async def probed() -> None:
    async with home() as here:
        await (await here.pod(Sink())).probe()
        assert (here.path / "kdat").stat().st_size


async def system_v() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", SYSTEM_V])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        assert await job.pod.system_v() == (1, 1, 1)
        refused = ""
        try:
            await job.pod.dump(here.images(), 20)
        except CheckpointFailed as error:
            refused = error.text
        assert "System V" in refused
        job.type(b"\n")
        assert await job.sink.status() == 5


SEGMENT = """
import ctypes, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
libc.shmat.restype = ctypes.c_void_p
number = libc.shmget(0x1234, 5000, 0o1600)
place = libc.shmat(number, None, 0)
gone = libc.shmget(0, 100, 0o1600)
passing = libc.shmat(gone, None, 0)
libc.shmctl(gone, 0, None)  # it goes with its last user
heard, told = os.pipe()
answered, answer = os.pipe()
if os.fork() == 0:
    os.close(told)
    while os.read(heard, 1):
        os.write(answer, ctypes.string_at(place))  # what the parent has written there
    os._exit(0)
packets = os.pipe2(os.O_DIRECT)  # keeps it here until it is closed
print("up", flush=True)
for line in sys.stdin:
    if line == "close\\n":
        os.close(packets[0]); os.close(packets[1])
    ctypes.memmove(place, line.encode(), len(line))
    os.write(told, b"x")
    about = ctypes.create_string_buffer(200)
    same = libc.shmget(0x1234, 5000, 0) == number and libc.shmctl(gone, 2, about) == 0
    libc.shmctl(number, 2, about)
    print(os.read(answered, 100).split()[0].decode(), same, struct.unpack_from("Q", about, 88)[0], flush=True)
sys.exit(libc.shmdt(ctypes.c_void_p(place)) or libc.shmctl(number, 0, None))
"""


async def system_v_memory() -> None:
    """It is the same segment after a dump that failed, one that was taken back, and two moves."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", SEGMENT])
        await job.sink.until(said(job, 1))
        refused = ""
        try:
            await job.pod.dump(here.images(), 20)
        except CheckpointFailed as error:
            refused = error.text
        assert "packet" in refused
        for lines, word in enumerate((b"failed", b"close", b"undone", b"moved", b"again"), 2):
            if word == b"undone":
                await job.pod.dump(here.images(), 20)
                await job.pod.undo()
            elif word in (b"moved", b"again"):
                await job.hop()
            job.type(word + b"\n")
            await job.sink.until(said(job, lines))
            assert job.sink.out().splitlines()[-1] == word + b" True 2", job.sink.out() + job.sink.out("err")
        job.eof()
        assert await job.sink.status() == 0


async def own_net() -> None:
    script = (
        "import socket, sys\n"
        "listener = socket.create_server(('127.0.0.1', 0))\n"
        "one = socket.create_connection(listener.getsockname())\n"
        "two, _ = listener.accept()\n"
        "for line in sys.stdin:\n"
        "    one.sendall(line.encode()); sys.stdout.write(two.recv(100).decode()); sys.stdout.flush()\n"
    )
    async with home(own_net=True) as here:
        job = await here.start([sys.executable, "-c", script])
        for number in range(3):
            job.type(b"%d\n" % number)
            await job.sink.more("out", 2)
            await job.hop("keep")
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"0\n1\n2\n"


async def two_workers_at_once() -> None:
    """The process that saves one part is in the pod while the next is looked at."""
    async with home() as here:
        job = await here.start(["sh", "-c", "sleep 600 & sleep 600 & echo up; wait"])
        await job.sink.until(job.sink.out)
        children = procfs.children(job.pod.root_pid)
        departures = [await Departure.begin(job.pod, pid, worker=True) for pid in children]
        assert len(procfs.children(job.pod.shim_pid)) >= 3
        for departure in departures:
            await departure.close()


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
