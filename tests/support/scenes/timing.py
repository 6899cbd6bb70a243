"""Sleeps, waits and timers keep their registers, moments and overruns: run by test_timing.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.
"""

from __future__ import annotations

import asyncio
import sys

from tests.support.pods.kit import home, in_pods_only
from tests.support.scenes.process_state import ROUNDS, lines, same_every_way

PRELUDE = """
import ctypes, mmap, os, signal, struct, threading, time
libc = ctypes.CDLL(None)
def span(seconds):
    return (ctypes.c_long * 2)(int(seconds), round(seconds % 1 * 1e9))
def seconds(span, at=0):
    return span[at] + span[at + 1] / 1e9
"""

INLINE = """
# Loads rax and six arguments from an array, makes the call, and stores those registers again.
CODE = bytes.fromhex(
    "53 4889fb 488b03 488b7b08 488b7310 488b5318 4c8b5320 4c8b4328 4c8b4b30 0f05"
    "488903 48897b08 48897310 48895318 4c895320 4c894328 4c894b30 5b c3"
)
page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, 7)
page.write(CODE)
enter = ctypes.CFUNCTYPE(None, ctypes.c_void_p)(ctypes.addressof(ctypes.c_char.from_buffer(page)))
def numbers(*words):
    return [one if isinstance(one, int) else ctypes.addressof(one) for one in (*words, 71, 72, 73, 74, 75)][:7]
def inline(*words):
    registers = (ctypes.c_long * 7)(*numbers(*words))
    enter(registers)
    return registers[0], registers[1:] == numbers(*words)[1:]
def by_libc(*words):
    return libc.syscall(*map(ctypes.c_long, numbers(*words))), True
def asleep(thread, number):
    while open(f"/proc/self/task/{thread.native_id}/syscall").read().split()[0] != str(number):
        time.sleep(0.001)
def calls(length):
    ms, room, same = round(length * 1000), (ctypes.c_long * 16)(), span(length)
    return {
        "nanosleep": (35, span(length), 0),
        "nanosleep with a remainder": (35, span(length), span(0)),
        "nanosleep in place": (35, same, same),
        "clock_nanosleep": (230, 1, 0, span(length), 0),
        "clock_nanosleep with a remainder": (230, 0, 0, span(length), span(0)),
        "poll": (7, 0, 0, ms),
        "epoll_wait": (232, libc.epoll_create1(0), room, 1, ms),
        "sigtimedwait": (128, (ctypes.c_long * 1)(1 << 40), 0, span(length), 8),
    }
"""

INTERRUPTED = """
signal.signal(signal.SIGUSR1, lambda *_: None)
def wait(name, how, words, faults):
    began = time.monotonic()
    result, kept = how(*words)
    slept = time.monotonic() - began
    if result not in (-4, -1) or not kept:
        faults.append((name, how.__name__, result, kept))
    if name.endswith(("remainder", "place")) and not -0.01 < seconds(words[-1]) + slept - 1000 < 0.5:
        faults.append((name, how.__name__, seconds(words[-1]), slept))
def scene():
    faults, threads = [], []
    for how in (inline, by_libc):
        for name, words in calls(1000).items():
            threads.append(threading.Thread(target=wait, args=(name, how, words, faults)))
            threads[-1].start(), asleep(threads[-1], words[0])
    yield
    time.sleep(0.7)  # a remainder from the move is too large by then
    for thread in threads:
        signal.pthread_kill(thread.ident, signal.SIGUSR1), thread.join()
    yield faults
"""


async def interrupted_sleeps() -> None:
    """A handler ends each wait after the move.  The registers are as before, and the remainder is of that moment."""
    await same_every_way(PRELUDE + INLINE + INTERRUPTED, [])


RUN_OUT = """
def wait(name, how, words):
    began = time.monotonic()
    result, kept = how(*words)
    good = result in ((-11, -1) if name == "sigtimedwait" else (0,)) and kept and time.monotonic() - began >= 2
    os.write(1, f"ended {'well' if good else (name, how.__name__, result, kept)}\\n".encode())
for how in (inline, by_libc):
    for name, words in calls(2).items():
        thread = threading.Thread(target=wait, args=(name, how, words))
        thread.start()
os.write(1, b"up\\n")
os.read(0, 1)
"""


async def sleeps_that_run_out() -> None:
    """Each wait ends, and not early, although the job is moved or rolled back more often than that."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", PRELUDE + INLINE + RUN_OUT])
        await lines(job, "up", 1)
        for turn in range(40):
            if job.sink.out().count(b"ended") == 16:
                break
            await (job.hop() if turn % 2 else job.undone())
            await asyncio.sleep(0.2)  # the waits must run for a part of their time between two freezes
        assert job.sink.out() == b"up\n" + b"ended well\n" * 16


CANCELLED = """
def scene():
    thread = ctypes.c_ulong()
    libc.pthread_create(ctypes.byref(thread), None, libc.usleep, ctypes.c_void_p(10**9))
    while not any(open(f"/proc/self/task/{one}/syscall").read().startswith("230 ") for one in others()):
        time.sleep(0.001)
    yield
    while (call := open(f"/proc/self/task/{others()[0]}/syscall").read().split())[0] == "running":
        time.sleep(0.001)
    libc.pthread_cancel(thread), libc.pthread_join(thread, None)
    while others():
        time.sleep(0.001)
    spans = (line.split()[0].split("-") for line in open("/proc/self/maps") if "/libc" in line or "ld-musl" in line)
    yield any(int(start, 16) < int(call[-1], 16) < int(end, 16) for start, end in spans)
def others():
    return [one for one in os.listdir("/proc/self/task") if one != str(os.getpid())]
"""


async def sleep_in_the_c_library() -> None:
    """It goes on in that library, because a stack cannot be unwound from code of ours."""
    await same_every_way(PRELUDE + CANCELLED, True)


TIMERS = """
REAL, MONOTONIC, BOOT, TAI = 0, 1, 7, 11
def timer(clock, number, first, every, absolute=False, thread=0):
    made = ctypes.c_int()
    event = struct.pack("qiii44x", 5, number, 4 if thread else 0, thread)
    assert not libc.syscall(CREATE, clock, event, ctypes.byref(made))
    assert not libc.syscall(SET, made, int(absolute), bytes(span(every)) + bytes(span(first)), None)
    return made.value
CREATE, GET, SET, DELETE = {"x86_64": (222, 224, 223, 226), "aarch64": (107, 108, 110, 111)}[os.uname().machine]
def left(made):
    libc.syscall(GET, made, setting := (ctypes.c_long * 4)())
    return seconds(setting, 2)
def between(clock, read):
    before = time.clock_gettime(clock)
    value = read()
    return before + value, time.clock_gettime(clock) + value
def take(number):
    info = (ctypes.c_int * 32)()
    return libc.sigtimedwait(struct.pack("Q120x", 1 << number - 1), info, span(0)) > 0 and (info[2], info[4], info[5])
"""

MOMENTS = """
signal.signal(signal.SIGALRM, lambda *_: None)
def scene():
    made = {clock: timer(clock, signal.SIGRTMIN, 1000, 0) for clock in (MONOTONIC, BOOT)}
    made |= {clock: timer(clock, signal.SIGRTMIN, time.clock_gettime(clock) + 1000, 0, True) for clock in (REAL, TAI)}
    signal.setitimer(signal.ITIMER_REAL, 1000)
    def moments():
        found = {clock: between(clock, lambda: left(one)) for clock, one in made.items()}
        return found | {"alarm": between(MONOTONIC, lambda: signal.getitimer(signal.ITIMER_REAL)[0])}
    before = moments()
    yield
    after = moments()
    [libc.syscall(DELETE, one) for one in made.values()]
    early = {name: late for name in before if (late := after[name][1] - before[name][0]) < -0.001}
    yield early | {name: late for name in before if (late := after[name][0] - before[name][1]) > 0.01}
"""


async def moments_of_timers() -> None:
    await same_every_way(PRELUDE + TIMERS + MOMENTS, {})


OVERRUNS = """
SHARED, OWN, EVERY = signal.SIGRTMIN, signal.SIGRTMIN + 1, 0.05
signal.pthread_sigmask(signal.SIG_BLOCK, {SHARED, OWN, signal.SIGALRM})
def periodic(clock, number, thread=0):
    first = time.clock_gettime(clock) - 10
    return timer(clock, number, first, EVERY, True, thread), clock, first
def sent(number, made, clock, first):
    least = (time.clock_gettime(clock) - first - 0.01) // EVERY
    code, sender, overruns = take(number) or (0, 0, 0)
    most = (time.clock_gettime(clock) - first) // EVERY
    libc.syscall(DELETE, made)
    return (code, sender) == (-2, made) and least <= overruns <= most or (code, sender, least, overruns, most)
def in_thread(ready, go, found):
    its = periodic(MONOTONIC, OWN, threading.get_native_id())
    ready.set(), go.wait()
    found.append(sent(OWN, *its))
def drained(number):
    return [code for code, *_ in iter(lambda: take(number), False) if code != -2]
def scene():
    ready, go, found, timers = threading.Event(), threading.Event(), [], []
    (thread := threading.Thread(target=in_thread, args=(ready, go, found))).start(), ready.wait()
    for clock in (MONOTONIC, REAL, BOOT):
        timers.append(periodic(clock, SHARED))
        time.sleep(0.01)
        libc.sigqueue(os.getpid(), SHARED, 7)
    signal.setitimer(signal.ITIMER_REAL, 0.001, 1000)
    tick = time.monotonic() + 1000
    time.sleep(0.3)  # for the timers to overrun
    yield
    time.sleep(2 * EVERY)  # a timer that had lost its signal would have sent a second one
    for its in timers:
        found += [sent(SHARED, *its), take(SHARED)[0]]
    go.set(), thread.join()
    found += [drained(SHARED), take(signal.SIGALRM)[0], take(signal.SIGALRM)]
    yield [*found, between(MONOTONIC, lambda: signal.getitimer(signal.ITIMER_REAL)[0])[0] - tick < 0.1]
"""


async def overruns() -> None:
    """A blocked timer has one signal waiting, in its place among the others, and that counts every period."""
    await same_every_way(PRELUDE + TIMERS + OVERRUNS, [True, -1, True, -1, True, -1, True, [], 128, False, True])


TICKING = """
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGRTMIN})
def count(total):
    info = (ctypes.c_int * 32)()
    while total[1]:
        if libc.sigwaitinfo(struct.pack("Q120x", 1 << signal.SIGRTMIN - 1), info) > 0:
            total[0], total[2] = total[0] + 1 + info[5], time.monotonic()
def scene():
    first, total = time.monotonic(), [0, True, 0]
    made = timer(MONOTONIC, signal.SIGRTMIN, first, 0.005, True)
    (thread := threading.Thread(target=count, args=(total,))).start()
    yield
    before = time.monotonic()
    while total[2] < before + 0.02:
        time.sleep(0.005)
    total[1] = False
    thread.join(), libc.syscall(DELETE, made)
    least, most = (before - first) / 0.005 - 2, (time.monotonic() - first) / 0.005 + 1
    yield least < total[0] <= most or (least, total[0], most)
"""


async def ticks() -> None:
    """A program that adds up signals and overruns counts the periods of the freeze too."""
    await same_every_way(PRELUDE + TIMERS + TICKING, True)


@in_pods_only
async def restored_twice() -> None:
    """A restore takes the timers out of the images, which must still serve for another."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", PRELUDE + TIMERS + OVERRUNS + ROUNDS])
        await lines(job, "up", 1)
        job.type(b"\n")
        await lines(job, "up", 2)
        await job.pod.dump(images := here.images(), 20)
        for _ in range(2):
            await job.pod.retire()
            job.pod = await here.pod(job.sink)
            await job.pod.restore(images, 20)
        await job.go_on(job.pod)
        job.type(b"\n")
        plain, moved = await lines(job, "found", 2)
        assert moved == plain


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
