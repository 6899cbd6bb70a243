"""Programs whose memory is hard to carry, and what happens to them: run by test_memory.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.  Each program answers a
line of input with the list of its checks that fail.
"""

import asyncio
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

from omcore.preflight import memory_files
from tests.support.pods.kit import home, in_pods_only
from tests.support.python_builds import WITH_CALLS
from tests.support.scenes.carried import says

TOOLS = (
    WITH_CALLS
    + """
import ctypes, errno, fcntl, os, signal, socket, struct, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
for name in ("mmap", "mremap", "shmat"):
    getattr(libc, name).restype = ctypes.c_long
P, NONE, R, RW, SHARED, PRIVATE, ANONYMOUS = 4096, 0, 1, 3, 1, 2, 0x20
os.chdir(sys.argv[1])
def call(name, *arguments):
    result = getattr(libc, name)(*(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    return -ctypes.get_errno() if result == -1 else result
def mapped(fd, pages, first=0, rights=RW, how=SHARED):
    start = call("mmap", 0, pages * P, rights, how | (ANONYMOUS if fd < 0 else 0), fd, first * P)
    assert start > 0, os.strerror(-start)
    return start
def numbered(fd, pages):
    for page in range(pages):
        os.pwrite(fd, bytes([page + 1]) * P, page * P)
    return fd
def deleted(name="file"):
    fd = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    os.unlink(name)
    return fd
def byte(address):  # None where a read would raise SIGBUS; also reads what has no rights
    with open("/proc/self/mem", "rb", buffering=0) as memory:
        try:
            return os.pread(memory.fileno(), 1, address)[0]
        except OSError:
            return None
def seen(*addresses):
    return [byte(address) for address in addresses]
def put(address, value):
    ctypes.memset(address, value, 1)
def block(address):
    found = {}
    for line in open("/proc/self/smaps"):
        name, _, value = line.strip().partition(" ")
        if not name.endswith(":"):
            if found:
                break
            start, end = (int(word, 16) for word in name.split("-"))
            found = {"line": line} if start <= address < end else {}
        elif found:
            found[name[:-1]] = value.strip()
    return found
def flags(address):
    return set(block(address)["VmFlags"].replace("??", "lf").split()) - {"sd", "ac", "gu"}  # the kernel's own notes
def in_child(work):
    if not (child := os.fork()):
        os._exit(work())
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
checks = {}
def serve():
    global turn
    print("up", flush=True)
    for turn, _ in enumerate(sys.stdin, 100):
        print([name for name, check in checks.items() if not check()], flush=True)
"""
)

FILES = """
def add(kind, make):
    fd = numbered(make(), 6)
    window, beyond, view = mapped(fd, 1, 2), mapped(fd, 3, 5), mapped(fd, 2, 3, how=PRIVATE)
    put(view, 77)
    checks[f"{kind}: unmapped bytes"] = lambda: os.pread(fd, 1, P) + os.pread(fd, 2, 6 * P - 1) == b"\\2\\6"
    checks[f"{kind}: window"] = lambda: put(window + 9, turn) or os.pread(fd, 2, 2 * P + 8) == bytes([3, turn])
    checks[f"{kind}: beyond the end"] = lambda: (byte(beyond), byte(beyond + P)) == (6, None)
    checks[f"{kind}: view"] = lambda: os.pwrite(fd, bytes([turn]), 4 * P) and seen(view, view + P) == [77, turn]

    closed = numbered(make(), 9)
    one, other, hidden = mapped(closed, 2, 1), mapped(closed, 2, 2, R), mapped(closed, 1, 4, NONE)
    own, early = mapped(closed, 2, 2, how=PRIVATE), mapped(closed, 1, 0, R, PRIVATE)
    put(own + P, 88)
    os.close(closed)
    checks[f"closed {kind}: overlap"] = lambda: put(one + P, turn) or seen(one, other, own) == [2, turn, turn]
    checks[f"closed {kind}: the rest"] = lambda: seen(other + P, hidden, own + P, early) == [4, 5, 88, 1]
    def grows():
        more = call("mremap", one, 0, 9 * P, 1)
        last = seen(more + 7 * P, more + 8 * P)
        call("munmap", more, 9 * P)
        return last == [9, None]
    checks[f"closed {kind}: grows"] = grows

    library = numbered(make(), 2)
    text, data = mapped(library, 3, 0, R, PRIVATE), mapped(library, 1, 1, how=PRIVATE)
    put(data, 99)
    os.close(library)
    checks[f"{kind} as a library"] = lambda: seen(text, text + P, text + 2 * P, data) == [1, 2, None, 99]
add("memfd", lambda: os.memfd_create("a name"))
add("deleted file", deleted)
add("O_TMPFILE", lambda: os.open(".", os.O_TMPFILE | os.O_RDWR))

halves = mapped(-1, 4)
for page in range(4):
    put(halves + page * P, page + 1)
(asks, asked), (answers, answered) = os.pipe(), os.pipe()
if not os.fork():
    os.close(asked)
    call("munmap", halves, 2 * P)
    while os.write(answered, bytes([byte(halves + 2 * P + 1), byte(halves + 3 * P)])) and os.read(asks, 1):
        pass
    os._exit(0)
call("munmap", halves + 3 * P, P)
os.read(answers, 2)
def child_sees():
    put(halves + 2 * P + 1, turn)
    os.write(asked, b"?")
    return os.read(answers, 2) == bytes([turn, 4])
checks["halves"] = child_sees

sender, receiver = socket.socketpair()
passed = numbered(os.memfd_create("passed"), 2)
sent = mapped(passed, 1, 1)
socket.send_fds(sender, [b"x"], [passed]), os.close(passed)
def in_flight():
    (fd,) = socket.recv_fds(receiver, 1, 1)[1]
    put(sent, turn)
    found = os.pread(fd, 2, P - 1)
    socket.send_fds(sender, [b"x"], [fd]), os.close(fd)
    return found == bytes([1, turn])
checks["descriptor in a socket"] = in_flight

os.mkdir("below")
first = numbered(os.open("first", os.O_RDWR | os.O_CREAT), 1)
linked = mapped(first, 1)
os.link("first", "below/second"), os.unlink("first"), os.close(first)
second = os.open("below/second", os.O_RDONLY)
checks["name in another directory"] = lambda: put(linked, turn) or os.pread(second, 1, 0)[0] == turn

sealed = numbered(os.memfd_create("sealed", os.MFD_ALLOW_SEALING), 1)
SEALS = fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SHRINK
fcntl.fcntl(sealed, fcntl.F_ADD_SEALS, SEALS)
fixed = call("mmap", 0, P, R, SHARED, sealed, 0)  # fails before Linux 6.7
checks["seals"] = lambda: fcntl.fcntl(sealed, fcntl.F_GET_SEALS) == SEALS
checks["sealed mapping"] = lambda: fixed < 0 or (byte(fixed), call("mprotect", fixed, P, RW)) == (1, -errno.EACCES)
serve()
"""

LOCKS = """
locked = numbered(deleted(), 1)
fcntl.flock(locked, fcntl.LOCK_EX)
mapped(locked, 1)
def excludes():  # /proc does not list the locks that home keeps
    with open(f"/proc/self/fd/{locked}") as rival:
        try:
            fcntl.flock(rival, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
checks["lock"] = excludes
index = numbered(os.open("index", os.O_RDWR | os.O_CREAT), 1)
fcntl.lockf(index, fcntl.LOCK_SH, 1, 128), fcntl.lockf(index, fcntl.LOCK_EX, 0, 200), mapped(index, 1)
import struct
def in_the_way(start, length):
    asked = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, start, length, 0)
    kind, _, start, length, _ = struct.unpack("hhqqi4x", fcntl.fcntl(index, fcntl.F_OFD_GETLK, asked))
    return None if kind == fcntl.F_UNLCK else (kind, start, length)
RECORDS = {(0, 128): None, (128, 1): (fcntl.F_RDLCK, 128, 1), (129, 71): None, (200, 0): (fcntl.F_WRLCK, 200, 0)}
checks["record locks"] = lambda: {one: in_the_way(*one) for one in RECORDS} == RECORDS
serve()
"""

SPARSE = """
PAGES = 8 << 18
wide = mapped(-1, PAGES, how=SHARED | 0x4000)
put(wide + 5 * P, 1), put(wide + (PAGES - 1) * P, 2)
fd = os.memfd_create("code")
os.ftruncate(fd, 64 << 30)
os.pwrite(fd, b"\\3", 60 << 30)
window = mapped(fd, 1, (60 << 30) // P)
def resident():
    vector = ctypes.create_string_buffer(PAGES)
    assert call("mincore", wide, PAGES * P, vector) == 0
    return PAGES - vector.raw.count(0)
checks["bytes"] = lambda: [byte(at) for at in (wide + 5 * P, wide + (PAGES - 1) * P, window)] == [1, 2, 3]
checks["holes"] = lambda: resident() < 2048 and os.fstat(fd).st_blocks < 1 << 16
serve()
"""

ATTRIBUTES = """
def shown(address):
    return flags(address), block(address).get("ProtectionKey"), block(address)["line"].split()[1]
def keep(name, address):
    before = shown(address)
    checks[name] = lambda: shown(address) == before
ADVICE = {"rr": 1, "sr": 2, "dc": 10, "mg": 12, "hg": 14, "nh": 15, "dd": 16, "wf": 18}
def fresh(kind, pages=1):
    fd = -1 if kind != "file" else numbered(deleted(), pages)
    start = mapped(fd, pages, how=PRIVATE if kind == "private" else SHARED)
    put(start, 5)
    return start
for kind in ("private", "shared", "file"):
    for word, advice in ADVICE.items():
        if not call("madvise", start := fresh(kind), P, advice):
            keep(f"{kind} {word}", start)
    for word, how in (("lo", 0), ("lf", 1)):
        if not call("mlock2", start := fresh(kind), P, how):
            keep(f"{kind} {word}", start)
    if not call("madvise", (start := fresh(kind, 3)) + P, P, 102):
        put(start + 2 * P, 6)
        checks[f"{kind} guard"] = lambda start=start: [byte(start + at * P) for at in range(3)] == [5, None, 6]
    call("mprotect", start := fresh(kind), P, R)
    if not call("syscall", 462, start, P, 0):
        checks[f"{kind} seal"] = lambda start=start: (byte(start), call("mprotect", start, P, RW)) == (5, -errno.EPERM)
def sealed_away(name, start):
    put(start + P, 8), call("mprotect", start, 3 * P, NONE)
    before = seen(start, start + P, start + 2 * P)
    if not call("syscall", 462, start, 3 * P, 0):
        keep(f"flags of {name}", start)
        checks[name] = lambda: seen(start, start + P, start + 2 * P) == before
sealed_away("unreadable memory", fresh("private", 3))
for name, fd in (("named", os.open("named", os.O_RDWR | os.O_CREAT)), ("deleted", deleted())):
    start = mapped(numbered(fd, 4), 4, how=PRIVATE)
    sealed_away(f"unreadable {name} file", start), put(start + 3 * P, 9), os.close(fd)
    checks[f"page after the {name} file"] = lambda start=start: byte(start + 3 * P) == 9
if (start := call("mmap", 0, P, RW, 8 | ANONYMOUS, -1, 0)) > 0:
    keep("droppable", start)
if not call("prctl", 0x53564D41, 0, named := fresh("private"), P, b"my heap"):
    checks["name"] = lambda: "[anon:my heap]" in block(named)["line"]

keys = [call("pkey_alloc", 0, rights) for rights in (1, 1, 2, 0, 1)]
if keys == [1, 2, 3, 4, 5]:
    call("pkey_free", 2)
    for key in (3, 4, 5):
        call("pkey_mprotect", start := fresh("private"), P, RW, key)
        keep(f"key {key}", start)
        checks[f"bytes of key {key}"] = lambda start=start: byte(start) == 5
    def allocated(key):
        return call("pkey_mprotect", 1 << 60, P, RW, key) != -errno.EINVAL
    checks["allocated keys"] = lambda: [key for key in range(1, 16) if allocated(key)] == [1, 3, 4, 5]
    checks["rights of keys"] = lambda: [call("pkey_get", key) for key in (1, 3, 4, 5)] == [1, 2, 0, 1]
if not call("prctl", 65, 1, 0, 0, 0):
    checks["no code is writable"] = lambda: call("mmap", 0, P, RW | 4, PRIVATE | ANONYMOUS, -1, 0) == -errno.EACCES
serve()
"""

SEGMENTS = """
number = call("shmget", KEY, 4 * P, 0o1600)
cut, reader = call("shmat", number, 0, 0), call("shmat", number, 0, 0o10000)
for page in range(4):
    put(cut + page * P, page + 1)
if os.getuid():  # root's CRIU saves segments itself, and cannot restore one whose start is detached
    call("munmap", cut, P), call("munmap", reader, P)
    checks["read only"] = lambda: call("mprotect", reader + P, P, RW) == -errno.EACCES
call("mprotect", cut + 2 * P, P, R), call("madvise", cut + P, P, 16)
def whole():
    again = call("shmat", call("shmget", KEY, 0, 0), 0, 0)
    put(cut + 3 * P, turn)
    found = [byte(again + page * P) for page in range(4)], byte(reader + 3 * P)
    return not call("shmdt", again) and found == ([1, 2, 3, turn], turn)
checks["one segment"] = whole
checks["rights"] = lambda: "wr" not in flags(cut + 2 * P) | flags(reader + P)
checks["advice"] = lambda: "dd" in flags(cut + P)
serve()
"""

MANY = """
starts = [mapped(-1, 1) for _ in range(COUNT)]
for number, start in enumerate(starts):
    put(start, number % 251)
checks["bytes"] = lambda: all(ctypes.string_at(start, 1)[0] == number % 251 for number, start in enumerate(starts))
serve()
"""

AT_LIMITS = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))
while os.dup(1) < 35:  # leaves four
    pass
mapped(-1, 4096, 0, NONE, PRIVATE)  # so that a deputy fits below the limit, too
spare = [bytearray(1000) for _ in range(400)][-1]  # leaves a hole, so that the heap need not grow
size = int(open("/proc/self/statm").read().split()[0]) * P
resource.setrlimit(resource.RLIMIT_AS, (size + (256 << 10), resource.RLIM_INFINITY))
checks["limit"] = lambda: resource.getrlimit(resource.RLIMIT_NOFILE) == (40, 40)
serve()
"""

WIDE = """
pages = sum(int(line.split()[1]) for line in open("/proc/meminfo") if line.startswith(("MemTotal", "SwapTotal"))) // 4
heap, _ = mapped(-1, 2 * pages, 0, NONE, PRIVATE), mapped(-1, 2 * pages, 0, NONE, PRIVATE)
if not os.fork():  # CRIU maps what a child has inherited with write access
    signal.pause()
pieces = [heap + number * (pages // 2) * P for number in range(3)]
for piece in pieces:
    assert call("mmap", piece, pages // 2 * P, RW, PRIVATE | ANONYMOUS | 0x10, -1, 0) == piece
for number, piece in enumerate(pieces, 1):
    put(piece, number)
checks["one mapping"] = lambda: int(block(heap)["Size"].split()[0]) > 4 * pages
checks["bytes"] = lambda: seen(*pieces) == [1, 2, 3]
serve()
"""

HUGE_PAGES = """
H = 2 << 20  # each kind is left out where the machine has no huge page to give
def keep(name, start):
    if start > 0:
        put(start + H - 1, 7)
        checks[name] = lambda: byte(start + H - 1) == 7 and "ht" in flags(start)
keep("private", call("mmap", 0, H, RW, PRIVATE | ANONYMOUS | 0x40000, -1, 0))
if (start := call("mmap", 0, 2 * H, RW, SHARED | ANONYMOUS | 0x40000, -1, 0)) > 0:
    call("munmap", start, H), keep("shared", start + H)
fd = os.memfd_create("huge", os.MFD_HUGETLB)
keep("closed memfd", call("mmap", 0, H, RW, SHARED, fd, 0)), os.close(fd)
keep("segment", call("shmat", call("shmget", 0, H, 0o5600), 0, 0))
serve()
"""

ALL_LOCKED = """
if not call("mlockall", 6):  # MCL_FUTURE and MCL_ONFAULT
    early = mapped(-1, 2, how=PRIVATE)
    checks["locked"] = lambda: {"lo", "lf"} <= flags(early) & flags(mapped(-1, 1, how=PRIVATE))
serve()
"""

UPDATED = """
fd = os.open(sys.argv[2], os.O_RDONLY)
cache = mapped(fd, 1, 1, R)
checks["replaced file"] = lambda: (byte(cache), os.pread(fd, 1, 0)) == (2, b"\\1")
serve()
"""

MUTEXES = """
fd = os.open("locks", os.O_RDWR | os.O_CREAT)
os.ftruncate(fd, P)
shared = mapped(fd, 1)
def mutex(at, protocol):
    kind = ctypes.create_string_buffer(16)
    call("pthread_mutexattr_init", kind), call("pthread_mutexattr_setpshared", kind, 1)
    call("pthread_mutexattr_setrobust", kind, 1), call("pthread_mutexattr_setprotocol", kind, protocol)
    assert call("pthread_mutex_init", shared + at, kind) == call("pthread_mutex_lock", shared + at) == 0
    checks[f"mutex at {at}"] = lambda: in_child(lambda: call("pthread_mutex_trylock", shared + at)) == errno.EBUSY
mutex(0, 0), mutex(64, 1)
held, release = threading.Event(), threading.Event()
def hold():
    mutex(128, 0)
    put(shared + 256, 7)
    call("syscall", {"x86_64": 218, "aarch64": 96}[os.uname().machine], shared + 256)  # set_tid_address
    held.set()
    release.wait()
threading.Thread(target=hold, daemon=True).start()
held.wait()
checks["word of a thread"] = lambda: byte(shared + 256) == 7
serve()
"""
OWNER_DIED = 0x40


@asynccontextmanager
async def running(program, *words):
    """A home, the job that runs the program, and its working directory."""
    place = Path(tempfile.mkdtemp(dir="/var/tmp"))
    try:
        async with home() as here:
            job = await here.start([sys.executable, "-X", "faulthandler", "-c", TOOLS + program, str(place), *words])
            await job.sink.until(lambda: job.sink.out() or job.sink.ended)
            yield here, job, place
    finally:
        shutil.rmtree(place)


async def right(job):
    said = await says(job, job.sink.out().count(b"\n") + 1)
    assert said == "[]", said


def layout(job):
    """The job's mappings with their inodes, but for the heap that Python changes."""
    return [line for line in Path(f"/proc/{job.pid}/maps").read_text().splitlines() if " /" in line]


async def survives(program):
    """It is right before, after a rollback, which changes no mapping, and after two moves."""
    async with running(program) as (_, job, _):
        await right(job)
        before = layout(job)
        await job.undone()
        assert layout(job) == before
        await right(job)
        for _ in range(2):
            await job.hop(kill_first=True)  # as for every job that holds a lock on a file
            await right(job)


async def files():
    await survives(FILES)


async def locks():
    await survives(LOCKS)


async def sparse():
    await survives(SPARSE)


async def attributes():
    await survives(ATTRIBUTES)


async def at_limits():
    await survives(AT_LIMITS)


async def above_the_usual_limit():
    """The job has raised its limit on open files, and its pod has the 1,024 of a login."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, hard))
    await survives(f"import resource; resource.setrlimit(7, (2048, {hard})); os.dup2(1, 2000); serve()")


async def wide():
    await survives(WIDE)


async def many():
    await survives(f"COUNT = {min(1500, memory_files.most())}{MANY}")


async def huge_pages():
    await survives(HUGE_PAGES)


async def all_locked():
    await survives(ALL_LOCKED)


async def updated(place):
    """Root removes a file of the system, which the job has open and mapped, when we open the named pipe beside it."""
    async with running(UPDATED, f"{place}/cache") as (_, job, _):
        await asyncio.to_thread(Path(place, "pipe").read_bytes)
        for _ in range(2):
            await job.hop()
            await right(job)


async def segments():
    key = 0x43000000 | os.getpid()
    try:
        await survives(f"KEY = {key}{SEGMENTS}")
    finally:  # a program that is to be adopted makes it on the machine itself
        await asyncio.to_thread(subprocess.run, ["ipcrm", "-M", str(key)], capture_output=True)


@in_pods_only
async def mutexes():
    """No stale copy releases them, and the real one does when it is killed."""
    for moves in (False, True):
        async with running(MUTEXES) as (here, job, place):
            images, stale = here.images(), await here.pod(lambda event: None)
            await job.pod.dump(images, 20)
            await stale.restore(images, 20)
            await stale.retire()
            await job.pod.undo()
            await right(job)
            if moves:
                await job.hop()
                await right(job)
            await releases_when_killed(job, place)


async def releases_when_killed(job, place):
    job.kill(signal.SIGKILL)
    await job.sink.status()
    await job.pod.retire()
    words = (place / "locks").read_bytes()
    assert [words[at + 3] & OWNER_DIED for at in (0, 64, 128)] == [OWNER_DIED] * 3


async def held_outside():
    """A deleted file stays shared with a process outside the job when a move is rolled back."""
    program = (
        "fd = numbered(deleted(), 1); start = mapped(fd, 1); checks['shared'] = lambda: byte(start) == 42; serve()"
    )
    async with running(program) as (_, job, _):
        ours = os.open(f"/proc/{job.pid}/fd/3", os.O_RDWR)
        await job.undone()
        os.pwrite(ours, bytes([42]), 0)
        os.close(ours)
        await right(job)


if __name__ == "__main__":
    scene, *words = sys.argv[1].split()
    asyncio.run(globals()[scene](*words))
