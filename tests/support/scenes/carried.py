"""What a job has and must have again after a move, and after one that came to nothing: run by test_carried.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.
"""

from __future__ import annotations

import asyncio
import os
import resource
import shutil
import sys
import tempfile
from pathlib import Path

from omcore.pods.control.spawn import PodForkServer
from tests.support.pods.kit import Job, home, in_pods_only
from tests.support.python_builds import WITH_CALLS

SHARING = (
    WITH_CALLS
    + """
import ctypes, mmap, os, sys, tempfile
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long
def bare(fd):  # mmap.mmap() keeps a descriptor; this does not, as semaphores do not
    os.ftruncate(fd, 8192)
    place = libc.mmap(None, 8192, 3, 1, fd, 0)
    os.close(fd)
    return (ctypes.c_ubyte * 8192).from_address(place)
def named(name):
    return bare(os.open(f"{there}/{name}", os.O_RDWR | os.O_CREAT, 0o600))
def renamed(name):  # what sem_open() of glibc does
    memory = named("first")
    os.link(f"{there}/first", f"{there}/{name}")
    os.unlink(f"{there}/first")
    return memory
there = tempfile.mkdtemp(dir=sys.argv[1])
memory = os.memfd_create("memory")
os.truncate(memory, 8192)
file = tempfile.TemporaryFile(dir=there)
file.truncate(8192)
ways = {
    "anonymous": mmap.mmap(-1, 8192),
    "memfd": mmap.mmap(memory, 8192),
    "memfd that is closed": bare(os.memfd_create("closed")),
    "file without a name": mmap.mmap(file.fileno(), 8192),
    "named file": named("named"),
    "semaphore": renamed("semaphore"),
    "semaphore of a child": renamed("known"),
    "semaphore without a name": renamed("unknown"),
}
asks, asked = os.pipe()
answers, answered = os.pipe()
if not os.fork():
    ways["semaphore of a child"] = named("known")
    ways["semaphore without a name"] = named("unknown")
    os.unlink(f"{there}/unknown")
    os.close(asked)
    os.write(answered, b"!")
    while number := os.read(asks, 1):
        for way in ways.values():
            way[5000] = number[0]
        os.lseek(file.fileno(), number[0], os.SEEK_SET)
        os.write(answered, b"!")
    os._exit(0)
os.read(answers, 1)
print("up", flush=True)
for number, _ in enumerate(sys.stdin, 1):
    os.write(asked, bytes([number]))
    os.read(answers, 1)
    broken = [name for name, way in ways.items() if way[5000] != number]
    broken += [f"{name}, opened now" for name in ("semaphore", "known") if named(name)[5000] != number]
    if os.lseek(file.fileno(), 0, os.SEEK_CUR) != number:
        broken.append("position")
    print("broken:", broken, flush=True)
"""
)
"""Two processes that share memory in every way there is; each line typed makes them say which way is broken."""

SLEEPING = """
import ctypes, os, select, struct, threading, time
libc = ctypes.CDLL(None, use_errno=True)
LENGTH = 3.0
LONG = 1000
def span(seconds=LENGTH):
    return ctypes.create_string_buffer(struct.pack("qq", int(seconds), int(seconds % 1 * 1e9)), 16)
silent, _ = os.pipe()
waits = select.epoll()
waits.register(silent, select.EPOLLIN)
event, word = ctypes.create_string_buffer(12), ctypes.c_int(0)
asked = ctypes.create_string_buffer(struct.pack("ihh", silent, 1, 0), 8)
signals = ctypes.create_string_buffer(struct.pack("Q", 1 << 9), 128)
ways = {
    "nanosleep": lambda: libc.nanosleep(span(), None),
    "nanosleep that is told the rest": lambda: libc.nanosleep(span(), span(0)),
    "clock_nanosleep": lambda: libc.clock_nanosleep(1, 0, span(), None),
    "sleep": lambda: libc.sleep(int(LENGTH)),
    "poll": lambda: libc.poll(asked, 1, int(LENGTH * 1000)),
    "epoll_wait": lambda: libc.epoll_wait(waits.fileno(), event, 1, int(LENGTH * 1000)),
    "epoll_pwait2": lambda: libc.epoll_pwait2(waits.fileno(), event, 1, span(), None),
    "ppoll": lambda: libc.ppoll(asked, 1, span(), None),
    "futex": lambda: libc.syscall(202, ctypes.byref(word), 128, 0, span(), None, 0),
    "sigtimedwait": lambda: libc.sigtimedwait(signals, None, span()),
}
FAILING = "futex", "sigtimedwait"  # a timeout is an error to these
wrong = []
def sleep(name):
    until = time.monotonic() + LENGTH
    result = ways[name]()
    late = time.monotonic() - until
    if late < 0 or result != (-1 if name in FAILING else 0):
        wrong.append((name, result, ctypes.get_errno(), round(late, 2)))
threads = [threading.Thread(target=sleep, args=(name,)) for name in ways]
lasting = {
    "nanosleep": lambda: libc.nanosleep(span(LONG), None),
    "clock_nanosleep": lambda: libc.clock_nanosleep(1, 0, span(LONG), None),
    "poll": lambda: libc.poll(asked, 1, LONG * 1000),
    "epoll_wait": lambda: libc.epoll_wait(waits.fileno(), event, 1, LONG * 1000),
    "epoll_pwait2": lambda: libc.epoll_pwait2(waits.fileno(), event, 1, span(LONG), None),
}
lasting = {name: threading.Thread(target=call, daemon=True) for name, call in lasting.items()}
def call_of(thread):
    while (words := open(f"/proc/self/task/{thread.native_id}/syscall").read().split())[0] in ("running", "202"):
        time.sleep(0.001)
    return words
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # the kernel forgets when a thread ran that changes its core
[thread.start() for thread in (*lasting.values(), *threads)]
[call_of(thread) for thread in lasting.values()]
time.sleep(LENGTH * 0.9)
print("up", flush=True)
[thread.join() for thread in threads]
input()
for name, thread in lasting.items():  # these go on as poll() or epoll_wait(), with the milliseconds that are left
    words = call_of(thread)
    if not 0 < int(words[4 if "epoll" in name else 3], 16) < LONG * 1000:
        wrong.append((name, words))
print("wrong:", wrong)
"""
"""Threads that sleep in many ways; most of their time is over when it says "up"."""

TIMERS = """
import ctypes, os, select, struct, time
libc = ctypes.CDLL(None)
def timer(clock, until=0, first=0, every=0):
    fd = libc.timerfd_create(clock, 0)
    first = int((until or first) * 1e9)
    spans = struct.pack("4q", *divmod(int(every * 1e9), 10**9), *divmod(first, 10**9))
    assert libc.timerfd_settime(fd, bool(until), spans, None) == 0
    return fd
def ticks(fd):
    return struct.unpack("q", os.read(fd, 8))[0]
began = {clock: time.clock_gettime(clock) for clock in (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)}
before = time.monotonic()
unread = timer(time.CLOCK_MONOTONIC, first=0.01, every=0.01)
after = time.monotonic()
once = timer(time.CLOCK_MONOTONIC, first=0.01)
moments = {clock: timer(clock, until=now + 1.4) for clock, now in began.items()}
select.select([once], [], [])
select.select([unread], [], [])
print("up", flush=True)
input()
least = (time.monotonic() - after) / 0.01 - 2
count = ticks(unread)
most = (time.monotonic() - before) / 0.01
print(ticks(once), least <= count <= most or (least, count, most), ticks(unread) > 0)
print([ticks(fd) and time.clock_gettime(clock) - began[clock] >= 1.4 for clock, fd in moments.items()])
"""
"""Timers with a descriptor: one that runs out again and again, unread, one that has run out, some for a moment."""

ASKING = """
import ctypes, os, platform, sys, threading
libc = ctypes.CDLL(None)
set_priority, get_priority = {"x86_64": (251, 252), "aarch64": (30, 31)}[platform.machine()]
def told():
    found = [libc.syscall(get_priority, 1, 0) >> 13, libc.prctl(30, 0, 0, 0, 0), os.nice(0), os.sched_getscheduler(0)]
    return found + [open(f"/proc/thread-self/{name}").read().strip() for name in ("personality", "oom_score_adj")]
def tell():
    print(max(os.sched_getaffinity(0)), len(os.sched_getaffinity(0)), *told(), flush=True)
def thread():
    libc.prctl(29, 777, 0, 0, 0)
    for line in sys.stdin:
        tell()
os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
libc.syscall(set_priority, 1, 0, 3 << 13)
libc.personality(0x40000)
libc.prctl(29, 123456, 0, 0, 0)
os.nice(3)
os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
open("/proc/self/oom_score_adj", "w").write("300")
tell()
worker = threading.Thread(target=thread)
worker.start()
worker.join()
tell()
"""
"""Asked much of its machine: one processor, no hurry, other ways.  A thread tells for each line what it has of that."""


async def says(job: Job, count: int) -> str:
    """Have it say its next line, the one with this number."""
    job.type(b"\n")
    await job.sink.until(lambda: job.sink.out().count(b"\n") >= count or job.sink.ended)
    assert job.sink.ended is None, job.sink.out("err").decode()
    return job.sink.out().splitlines()[count - 1].decode()


async def sharing() -> None:
    place = Path(tempfile.mkdtemp(dir="/dev/shm"))
    try:
        async with home() as here:
            job = await here.start([sys.executable, "-c", SHARING, str(place)])
            await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
            for count, moves in enumerate((False, True, False, True), 2):
                await (job.hop() if moves else job.undone())
                assert await says(job, count) == "broken: []"
            job.eof()
            assert await job.sink.status() == 0, job.sink.out("err")
    finally:
        shutil.rmtree(place)


RENAMED = """
import os, sys
os.chdir(sys.argv[1])
file = open("passing", "w")
os.link("passing", "kept")
os.unlink("passing")
print("up", flush=True)
for line in sys.stdin:
    print("more", file=file, flush=True)
    print(open("kept").read().count("more"), os.listdir(), flush=True)
"""
"""Writes to a file that has lost the name under which it was opened, and has another one."""


async def renamed() -> None:
    """CRIU would leave a link beside it, and stumble over that the next time."""
    place = Path(tempfile.mkdtemp(dir="/dev/shm"))
    try:
        async with home() as here:
            job = await here.start([sys.executable, "-c", RENAMED, str(place)])
            await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
            for count, moves in enumerate((False, False, True, True), 2):
                await (job.hop() if moves else job.undone())
                assert await says(job, count) == f"{count - 1} ['kept']"
    finally:
        shutil.rmtree(place)


async def sleeping() -> None:
    for moves in (False, True):
        async with home() as here:
            job = await here.start([sys.executable, "-c", SLEEPING])
            await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)  # noqa: B023
            await (job.hop() if moves else job.undone())
            job.type(b"\n")
            assert await job.sink.status() == 0, job.sink.out("err")
            assert job.sink.out() == b"up\nwrong: []\n", (moves, job.sink.out())


TRANSFERS = """
import os, socket, struct, sys, threading, time
DATA = os.urandom(3 << 20)
PIECES = DATA[:7], b"", DATA[7:99999], DATA[99999:]
results, came, ending = {}, {}, False
def pair():
    ends = socket.socketpair()
    ends[1].setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("2q", 9000, 0))
    return [end.detach() for end in ends]
def sock(fd):
    return socket.socket(fileno=os.dup(fd))
def full(fd):  # this call has written nothing when it is stopped
    return os.write(fd, DATA[:65536]) + os.write(fd, DATA[65536:])
def endless(read):
    while not ending:
        if len(read(len(DATA))) != len(DATA):
            return 0
    return len(DATA)
def start(name, call, *arguments):
    def run():
        results[name] = call(*arguments)
    (thread := threading.Thread(target=run)).start()
    return thread
ways = {
    "write": (os.pipe(), lambda fd: os.write(fd, DATA)),
    "write to a full pipe": (os.pipe(), full),
    "writev": (os.pipe(), lambda fd: os.writev(fd, PIECES)),
    "send": (pair(), lambda fd: sock(fd).send(DATA)),
    "sendmsg": (pair(), lambda fd: sock(fd).sendmsg(PIECES)),
}
waiting = [start(name, call, ends[1]) for name, (ends, call) in ways.items()]
hears, tells = socket.socketpair()
tells.send(DATA[:1])
waiting.append(start("recv", lambda: len(DATA) * (hears.recv(len(DATA), socket.MSG_WAITALL) == DATA)))
zero = os.open("/dev/zero", os.O_RDONLY)
busy = [start("zero", endless, lambda size: os.read(zero, size)), start("getrandom", endless, os.getrandom)]
def take(size):
    for name, (ends, _) in ways.items():
        while len(came.setdefault(name, b"")) < size and (name not in results or results[name] == len(DATA)):
            came[name] += os.read(ends[0], size - len(came[name]))
for step, _ in enumerate(sys.stdin):
    take(step // 2 * 300000)  # each second time the same call is stopped again
    for thread in waiting:
        while thread.is_alive() and open(f"/proc/{thread.native_id}/syscall").read().split()[0] in ("running", "202"):
            time.sleep(0.001)
    print("early:", sorted(results), flush=True)
ending = True
tells.sendall(DATA[1:])
take(len(DATA))
[thread.join() for thread in waiting + busy]
print("wrong:", [name for name, size in results.items() if size != len(DATA) or came.get(name, DATA) != DATA])
"""
"""Threads in single calls that move much, and that would not notice if these came back with less."""


async def transfers() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", TRANSFERS])
        for count, moves in enumerate((True, True, False, False, True, False, True), 1):
            assert (said := await says(job, count)) == "early: []", (count, said)
            await (job.hop() if moves else job.undone())
        job.eof()
        assert await job.sink.status() == 0, job.sink.out("err")
        assert job.sink.out().endswith(b"wrong: []\n"), job.sink.out()


async def timers() -> None:
    for moves in (False, True):
        async with home() as here:
            job = await here.start([sys.executable, "-c", TIMERS])
            await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)  # noqa: B023
            await (job.hop() if moves else job.undone())
            job.type(b"\n")
            assert await job.sink.status() == 0, job.sink.out("err")
            assert job.sink.out() == b"up\n1 True True\n[True, True, True]\n", (moves, job.sink.out())


CPU_CLOCKS = """
import os, resource, sys, threading, time
def burn(seconds):
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        sum(range(1000))
def child(megabytes, waits):
    (ready, tell), (gate, release) = os.pipe(), os.pipe()
    if not (pid := os.fork()):
        fresh = time.process_time() + sum(os.times()[:4]) < 0.08
        b"x" * (megabytes << 20), burn(0.15), os.write(tell, b"!"), waits and os.read(gate, 1)
        os._exit(not fresh)
    os.read(ready, 1)
    [os.close(fd) for fd in (ready, tell, gate)]
    return pid, release
def end(pid, release):
    os.write(release, b"!"), os.close(release)
    return pid
def read():
    own, thread, children = (resource.getrusage(who) for who in (0, resource.RUSAGE_THREAD, -1))
    named = time.clock_gettime(time.pthread_getcpuclockid(other.ident))
    times = [time.process_time(), time.thread_time(), named, *os.times()[:4], *own[:2], *thread[:2], *children[:2]]
    return times, [resource.getrusage(int(sys.argv[1])).ru_maxrss]
def children():
    return sum(resource.getrusage(-1)[:2])
warm = threading.Event()
other = threading.Thread(target=lambda: (burn(0.15), warm.set(), threading.Event().wait()), daemon=True)
pid, release = child(60, False)
os.waitpid(pid, 0), os.close(release)
by_wait4, by_waitid = child(40, True), child(1, True)
b"x" * (80 << 20), other.start(), warm.wait(), burn(0.15)
last = read()
print("up", flush=True)
for _ in sys.stdin:
    now = read()
    wrong = [(at, old, new) for at, (old, new) in enumerate(zip(last[0], now[0])) if not 0 <= new - old < 0.1]
    print("wrong:", wrong + [(old, new) for old, new in zip(last[1], now[1]) if new < old], flush=True)
    last = now
before = children()
usage = os.wait4(end(*by_wait4), 0)[2]
told, first = sum(usage[:2]), children() - before
os.waitid(os.P_PID, end(*by_waitid), os.WEXITED)
second = children() - before - first
good = told >= 0.15 and abs(first - told) < 0.001 and 0.15 <= second < 0.4 and usage.ru_maxrss > 40 << 10
print(good or (told, first, second, usage.ru_maxrss), os.waitpid(child(1, False)[0], 0)[1])
"""
"""Each line typed makes it compare its clocks and peaks of memory with the last reading.  At the end it reaps."""


async def cpu_clocks() -> None:
    await _keeps_usage(peak_of=resource.RUSAGE_SELF)


async def peak_of_children() -> None:
    await _keeps_usage(peak_of=resource.RUSAGE_CHILDREN)


async def _keeps_usage(peak_of: int) -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", CPU_CLOCKS, str(peak_of)])
        await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
        for count, moves in enumerate((False, True, False, True), 2):
            await (job.hop() if moves else job.undone())
            assert (said := await says(job, count)) == "wrong: []", (count, said)
        job.eof()
        assert await job.sink.status() == 0, job.sink.out("err")
        assert job.sink.out().endswith(b"\nTrue 0\n"), job.sink.out()


async def settings() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", ASKING])
        await job.sink.until(lambda: job.sink.out() or job.sink.ended)
        first = job.sink.out().decode().split()
        assert first[1:] == ["1", "3", "123456", str(os.nice(0) + 3), "3", "00040000", "300"], first
        for count, moves in enumerate((False, True, True), 2):
            await (job.hop() if moves else job.undone())
            now = (await says(job, count)).split()
            assert now == [*first[:3], "777", *first[4:]], (first, now)
        job.eof()
        assert await job.sink.status() == 0, job.sink.out("err")
        assert job.sink.out().decode().splitlines()[-1].split() == first


LISTENING = """
import os, signal, sys, threading
seen = []
signal.signal(signal.SIGCONT, lambda number, _: seen.append(number))
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
def child(pending):
    (asks, asked), (answers, answered) = os.pipe(), os.pipe()
    if not os.fork():
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCONT})
        if pending:
            os.kill(os.getpid(), signal.SIGCONT)
        while os.read(asks, 1):
            os.write(answered, b"%d" % len(signal.sigpending()))
    return lambda: os.write(asked, b"?") and int(os.read(answers, 1))
children = [child(pending) for pending in range(int(sys.argv[1]))]
threading.Thread(target=threading.Event().wait, daemon=True).start()
for line in sys.stdin:
    news = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)[0] if children else 0
    print([ask() for ask in children], news, [*seen, *signal.sigpending()], flush=True)
"""
"""Tells for each line how many signals its children have pending, what wait() reports, and which signals it got."""


async def unnoticed() -> None:
    """No process sees our SIGCONT, or hears of its child's; one that was pending before still is."""
    for children, expected in (("0", "[] 0 []"), ("2", "[0, 1] 0 []")):
        async with home() as here:
            job = await here.start([sys.executable, "-c", LISTENING, children])
            assert await says(job, 1) == expected
            for count, moves in enumerate((False, True, True), 2):
                await (job.hop() if moves else job.undone())
                assert (said := await says(job, count)) == expected, (count, said)


TERMINALS = """
import fcntl, os, select, struct, sys, termios
def read(fd):
    return b"".join(iter(lambda: os.read(fd, 9999) if select.select([fd], [], [], 0)[0] else b"", b""))
(master, slave), (reader, writer) = os.openpty(), os.openpty()
fcntl.ioctl(master, termios.TIOCPKT, struct.pack("i", 1))
os.set_blocking(writer, False)
said = "up"
while sys.stdin.readline():
    if said != "up":
        shown = read(master)
        os.write(master, b"way\\n")
        said = shown, read(slave), read(reader) == full.replace(b"\\n", b"\\r\\n")
        read(master)
    os.write(slave, b"out\\n")
    os.write(master, b"in\\x16\\x7f\\x16\\x15\\nhalf")  # ^V quotes the keys that erase
    full = b""
    while select.select([], [writer], [], 0.02)[1]:
        line = b"%d\\n" % len(full)
        full += line[: os.write(writer, line)]
    print(said, flush=True)
    said = ""
"""
"""Leaves bytes unread in a terminal in packet mode, in both directions, and fills another one to the brim."""


HUNG_UP = """
import ctypes, os, pty, select, sys
def closed(printed=b"", typed=b""):
    master, slave = os.openpty()
    os.write(slave, printed), os.write(master, typed), os.close(slave)
    return master
def ended():
    pid, master = pty.fork()
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT) if pid else os._exit(0)
    return master
def unopened(locked):
    master = os.open("/dev/ptmx", os.O_RDWR | os.O_NOCTTY)
    locked or ctypes.CDLL(None).unlockpt(master)
    return master
def hung_up(fd):
    (watcher := select.poll()).register(fd, select.POLLHUP)
    return len(watcher.poll(0))
def orphan():
    master, slave = os.openpty()
    os.close(master)
    return slave
ends = ended(), closed(), closed(b"out"), closed(typed=b"in"), os.openpty()[0]
ends += unopened(True), unopened(False), orphan()
while sys.stdin.readline():
    print(*map(hung_up, ends), flush=True)
"""


async def hangups() -> None:
    """By a hangup script and expect learn that their program has ended."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", HUNG_UP])
        assert await says(job, 1) == "1 1 1 1 0 0 0 1"
        for count, moves in enumerate((False, True, True), 2):
            await (job.hop() if moves else job.undone())
            assert (said := await says(job, count)) == "1 1 1 1 0 0 0 1", (count, said)


async def terminals() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", TERMINALS])
        assert await says(job, 1) == "up"
        for count, moves in enumerate((False, True, True), 2):
            await (job.hop() if moves else job.undone())
            said = await says(job, count)
            assert said == str((b"\0out\r\nin^\b^?^\b^U\r\nhalf", b"in\x7f\x15\nhalfway\n", True)), said


def use(processors: set[int]) -> None:
    """Have all threads of this process, and what they start, on these alone."""
    for thread in os.listdir("/proc/self/task"):
        os.sched_setaffinity(int(thread), processors)


@in_pods_only
async def elsewhere() -> None:
    """A processor that the next node has not is there again on the one after it."""
    every = os.sched_getaffinity(0)
    async with home() as here:
        job = await here.start([sys.executable, "-c", ASKING])
        await job.sink.until(lambda: job.sink.out() or job.sink.ended)
        first = job.sink.out().decode().split()
        use({min(every)})
        try:
            await job.hop()
        finally:
            use(every)
        now = (await says(job, 2)).split()
        assert now[:2] == [str(min(every)), "1"], now
        here.fork_server.close()
        here.fork_server = PodForkServer()
        await job.hop()
        assert (await says(job, 3)).split()[:2] == first[:2]


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
