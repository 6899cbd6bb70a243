"""One program that holds many of the things in preflight's table: run by test_table.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import sys
import tempfile

from omcore.preflight.inventory import inventory
from omcore.preflight.preflight import examine, judge
from omcore.preflight.table import ROWS, Fate
from omcore.preflight.table.proofs import HELD
from tests.support.pods.kit import Job, home

PROGRAM = r"""
import ctypes, fcntl, json, os, platform, queue, signal, socket, struct, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long
PAGE, kept = os.sysconf("SC_PAGE_SIZE"), []
def call(name, *words):
    if (result := getattr(libc, name)(*(ctypes.c_long(w) if isinstance(w, int) else w for w in words))) < 0:
        raise OSError(ctypes.get_errno(), name)
    return result
def line(path, name):
    return [one.split()[1:] for one in open(path) if one.startswith(name + ":")]
def words_at(place):
    lines = open("/proc/self/smaps").read().splitlines()
    at = next(n for n, one in enumerate(lines) if "-" in one[:17] and int(one.split()[0].split("-")[1], 16) > place)
    return next(sorted(set(one.split()[1:]) - {"sd", "ac", "gu"}) for one in lines[at:] if one.startswith("VmFlags"))
def memory(flags=0x22, advice=None, then=None, fd=-1):
    place = libc.mmap(None, 3 * PAGE, 3, flags, fd, 0)
    if place == 2**64 - 1:
        raise OSError(ctypes.get_errno(), "mmap")
    ctypes.memmove(place, b"kept", 4)
    if advice is not None:
        call("madvise", place, 3 * PAGE, advice)
    if then:
        then(place)
    return lambda: (ctypes.string_at(place, 4).decode(), words_at(place))
def guarded():
    places = []
    look = memory(then=lambda place: (places.append(place + PAGE), call("madvise", place + PAGE, PAGE, 102)))
    _, into = os.pipe()
    return lambda: (look()[0], libc.write(into, ctypes.c_void_p(places[0]), 1))
def file(name, flags=os.O_RDWR):
    with open(name, "wb") as made:
        made.write(bytes(3 * PAGE))
    return os.open(name, flags)
def opened(fd):
    return lambda: (os.readlink(f"/proc/self/fd/{fd}"), fcntl.fcntl(fd, fcntl.F_GETFL))
def namespace(path):
    fd = os.open(path, os.O_RDONLY)
    return lambda: os.path.samestat(os.fstat(fd), os.stat(path))
def device(name):
    fd = os.open(name, os.O_RDONLY)
    return lambda: (os.fstat(fd).st_rdev, len(os.read(fd, 3)))
def locked(name, lock, flags=os.O_RDWR):
    lock(fd := file(name, flags))
    return lambda: [one[1:4] + one[6:] for one in line(f"/proc/self/fdinfo/{fd}", "lock")]
def timer(clock, notify=1, thread=0):
    made = ctypes.c_int()
    event = ctypes.create_string_buffer(struct.pack("qiii", 7, signal.SIGUSR2, notify, thread), 64)
    create, set_, get = {"x86_64": (222, 223, 224), "aarch64": (107, 110, 108)}[platform.machine()]
    call("syscall", create, clock, event, ctypes.byref(made))
    call("syscall", set_, made.value, 0, struct.pack("4q", 77, 0, 9000, 0), None)
    def look():
        call("syscall", get, made.value, left := ctypes.create_string_buffer(32))
        every, _, seconds, _ = struct.unpack("4q", left)
        told = ("\n" + open("/proc/self/timers").read()).split(f"\nID: {made.value}\n")[1]
        return every, 8000 < seconds <= 9000, told.split("\n")[:3]
    return look
def pair(kind):
    near, far = socket.socketpair(type=kind)
    near.send(b"unread")
    kept.append(near)
    return lambda: (far.type, far.recv(9, socket.MSG_PEEK).decode())
def sock(*sort, bind=None):
    made = socket.socket(*sort)
    if bind:
        made.bind(bind)
    return lambda: [made.getsockopt(1, option) for option in (39, 3, 38)] + [str(bind and made.getsockname())]
def in_thread(do, look):
    asks, answers = queue.Queue(), queue.Queue()
    def run():
        try:
            answers.put(do() and None)
        except OSError as error:
            return answers.put(error)
        while asks.get():
            answers.put(look())
    threading.Thread(target=run, daemon=True).start()
    if error := answers.get():
        raise error
    return lambda: asks.put(1) or answers.get()
def policy(number, priority=0):
    return in_thread(lambda: os.sched_setscheduler(0, number, os.sched_param(priority)),
                     lambda: (os.sched_getscheduler(0), os.sched_getparam(0).sched_priority))
def status(name, *prctl):
    call("prctl", *prctl, *[0] * (5 - len(prctl)))
    return lambda: line("/proc/self/status", name)
def rereads(path):
    fd = os.open(path, os.O_RDONLY)
    return lambda: (opened(fd)(), bool(os.pread(fd, 9, 0)))
def part(look, which):
    return lambda: look()[which]
os.chdir(sys.argv[1])
looks = {}
for name, code in json.loads(sys.argv[2]).items():
    try:
        looks[name] = eval(code)
    except OSError:
        pass  # not in this kernel, or not for this user
while sys.stdin.readline():
    print(json.dumps({name: look() for name, look in looks.items()}), flush=True)
"""
"""Makes each thing that it is given; for each line typed it tells what it sees of them."""

THINGS = {
    "map anonymous": "memory()",
    "map file": "memory(2, fd=file('private'))",
    "map named": "part(memory(then=lambda at: call('prctl', 0x53564D41, 0, at, 3 * PAGE, b'name')), 0)",
    "vm sh": "memory(1, fd=file('shared'))",
    "vm gd": "memory(0x122)",
    "vm nr": "memory(0x4022)",
    "vm ht": "memory(0x40021)",  # where the machine has huge pages to give
    "vm lo": "memory(0x2022)",
    "vm lf": "part(memory(then=lambda at: call('mlock2', at, 3 * PAGE, 1)), 0)",
    "vm dp": "part(memory(0x28), 1)",
    "guard": "guarded()",  # kernels before 6.19 have no word for it
    **{
        f"vm {word}": f"memory(advice={number})"
        for word, number in {"rr": 1, "sr": 2, "dc": 10, "mg": 12, "hg": 14, "nh": 15, "dd": 16, "wf": 18}.items()
    },
    **{f"fd device, {name}": f"device('/dev/{name}')" for name in ("null", "zero", "full", "random", "urandom")},
    "fd directory": "opened(os.open('.', os.O_RDONLY))",
    "fd path": "opened(file('path', os.O_PATH))",
    "fd file": "opened(file('flags', os.O_RDWR | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC | os.O_NOATIME))",
    "fd kernel": "rereads('/proc/meminfo')",
    "fd namespace": "namespace('/proc/self/ns/uts')",
    "lock POSIX": "locked('posix', lambda fd: fcntl.lockf(fd, fcntl.LOCK_EX, 9, 5))",
    "lock FLOCK": "locked('flock', lambda fd: fcntl.flock(fd, fcntl.LOCK_SH))",
    "lock OFDLCK": "locked('ofd', lambda fd: fcntl.fcntl(fd, 37, struct.pack('hhqqi4x', 1, 0, 5, 9, 0)))",
    "lock LEASE": "locked('lease', lambda fd: fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK), os.O_RDONLY)",
    **{f"clock {number}": f"timer({number}, 0)" for number in (0, 7, 11)},
    "clock 1": "timer(1, 4, os.getpid())",
    "clock cpu": "timer(2)",
    **{f"policy {number}": f"policy({number}, {int(number in (1, 2))})" for number in (0, 1, 2, 3, 5)},
    "status THP_enabled": "status('THP_enabled', 41, 1)",
    "no new privileges": "status('NoNewPrivs', 38, 1)",  # a user's job has that from the start
    "socket unix/stream": "pair(socket.SOCK_STREAM)",
    "socket unix/dgram": "pair(socket.SOCK_DGRAM)",
    "socket unix/seqpacket": "pair(socket.SOCK_SEQPACKET)",
    "socket inet/stream/6": "sock(socket.AF_INET6)",
    "tcp close": "sock(socket.AF_INET)",
    "socket inet/dgram/17": "sock(socket.AF_INET, socket.SOCK_DGRAM, bind=('127.0.0.1', 0))",
    "socket inet/dgram/1": "sock(socket.AF_INET, socket.SOCK_DGRAM, 1)",
    "socket inet/dgram/58": "sock(socket.AF_INET6, socket.SOCK_DGRAM, 58)",
    "socket inet/raw": "sock(socket.AF_INET, socket.SOCK_RAW, 253)",
    "socket packet": "sock(socket.AF_PACKET, socket.SOCK_RAW)",
    "socket netlink": "sock(socket.AF_NETLINK, socket.SOCK_RAW)",
}
"""By the key of the table, where the kernel has a word: code that makes the thing and returns how to look at it."""

EVERYWHERE = {"vm gd", "vm dd", "fd path", "lock OFDLCK", "clock 11", "policy 5", "socket unix/seqpacket"}
IN_ANY_PROGRAM = {
    "map [heap]",
    "map [stack]",
    "map [vdso]",
    "vm rd",
    "vm wr",
    "vm ex",
    "vm mr",
    "vm mw",
    "vm me",
    "vm ac",
}
OF_SOME_KERNELS = {"map [vsyscall]", "vm bt", "vm gu", "status NoNewPrivs"}
"""Keys by which rows are covered without an entry above: no program can ask for them, or see them on each kernel."""


async def told(job: Job) -> dict[str, object]:
    count = job.sink.out().count(b"\n")
    job.type(b"\n")
    await job.sink.until(lambda: job.sink.out().count(b"\n") > count or job.sink.ended)
    assert job.sink.ended is None, job.sink.out("err").decode()
    return json.loads(job.sink.out().splitlines()[-1])


async def held() -> None:
    """Preflight names each thing and lets it move; it is the same after a rollback and after two moves."""
    covered = {name.partition(",")[0] for name in THINGS} | IN_ANY_PROGRAM | OF_SOME_KERNELS
    assert [row.about for row in ROWS if row.test == HELD and covered.isdisjoint(row.keys)] == []
    keys = {key for row in ROWS if row.fate in (Fate.CARRIED, Fate.CHANGED) for key in row.keys}
    place = tempfile.mkdtemp(dir="/dev/shm")
    try:
        async with home(own_net=os.geteuid() == 0) as here:
            job = await here.start([sys.executable, "-c", PROGRAM, place, json.dumps(THINGS)])
            before = await told(job)
            assert before.keys() >= EVERYWHERE
            made = {name.partition(",")[0] for name in before} & keys | IN_ANY_PROGRAM
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            for moves in (True, True, False):
                now, found = await told(job), examine(job.pod.root_pid)
                assert now == before, {name: (was, now[name]) for name, was in before.items() if now[name] != was}
                assert not (refusals := [check.text for check in judge(found)[1] if check.fatal]), refusals
                assert made - inventory(found).keys() == set(), made - inventory(found).keys()
                made -= {"map named"}  # the table says that it changes
                if moves:
                    images, other = here.images(), await here.pod(job.sink)
                    await job.pod.dump(images, 20)
                    await job.pod.retire()  # first, because it holds the locks
                    await other.restore(images, 20)
                    await job.go_on(other)
    finally:
        shutil.rmtree(place)


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
