"""Operations on signals and timers.  Only main threads run handlers; all others block every signal."""

import ctypes
import math
import os
import select
import signal
import struct
import threading
import time
from collections import Counter

from tests.generated.program.descriptors import FDS, kind_of, place
from tests.generated.program.table import AFTER_FORK, LAST_LOOKS, LOOKS, Makes, Uses, attempt, call, member, operation

NUMBERS = {name: getattr(signal, f"SIG{name}") for name in ("USR1", "USR2", "HUP", "TERM", "CHLD", "CONT", "RTMIN")}
NAMES = tuple(NUMBERS)
SENT = ("USR1", "USR2", "HUP", "TERM", "RTMIN", "RTMIN")
CLOCKS = {"real": time.CLOCK_REALTIME, "monotonic": time.CLOCK_MONOTONIC, "boot": time.CLOCK_BOOTTIME}
KILOSECONDS = (0, 2, 5)
"""A timer has either run out at once, or is so far off that the length of a run does not show."""

caught = Counter()
timers = {}
readings = {}


def count(number, _frame):
    caught[number] += 1


def effect(number):
    """What this signal would do to this thread."""
    if number in signal.pthread_sigmask(signal.SIG_BLOCK, ()):
        return "waits"
    return {signal.SIG_DFL: "kills", signal.SIG_IGN: "ignored"}.get(signal.getsignal(number), "caught")


@operation("signals", NAMES, ("catch", "catch", "ignore", "default"), weight=4)
def handle(name, how):
    if how == "catch":
        signal.signal(NUMBERS[name], count)
    elif name == "CHLD" or (how == "default" and NUMBERS[name] not in (number for _, number in timers.values())):
        signal.signal(NUMBERS[name], signal.SIG_DFL)  # with CHLD ignored, nobody could wait for a child
    else:
        signal.signal(NUMBERS[name], signal.SIG_IGN)


@operation("signals", NAMES, weight=4)
def block(name):
    signal.pthread_sigmask(signal.SIG_BLOCK, {NUMBERS[name]})


@operation("signals", NAMES)
def unblock(name):
    if signal.getsignal(NUMBERS[name]) == signal.SIG_DFL:
        signal.signal(NUMBERS[name], count)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {NUMBERS[name]})


@operation("signals", SENT, ("process", "thread", "queue"), weight=5, traits="thread")
def raise_(name, how):
    number = NUMBERS[name]
    if effect(number) == "kills":
        return "would kill"
    if how == "thread" or threading.current_thread() is not threading.main_thread():
        signal.pthread_kill(threading.get_ident(), number)
    elif how == "queue":
        call("sigqueue", os.getpid(), number, 7)
    else:
        os.kill(os.getpid(), number)
    return None


@operation("signals", NAMES, traits="thread")
def take(name):
    got = signal.sigtimedwait({NUMBERS[name]}, 0)
    return got and [got.si_code, got.si_status]


@operation("signals", Makes("fd", "signals"), SENT, weight=1)
def signalfd(fd, name):
    place(call("signalfd", -1, struct.pack("Q120x", 1 << NUMBERS[name] - 1), 0), fd)


@operation("start")
def dispositions():
    with open("/proc/self/status") as status:
        return [line.split()[1] for line in status if line.startswith(("SigIgn", "SigCgt"))]


def _setting(first, interval, start=0):
    return struct.pack("4q", interval * 1000, 0, start + first * 1000 if first else 0, 1)


def _left(function, which):
    found = ctypes.create_string_buffer(32)
    call(function, which, found)
    interval, _, left, _ = struct.unpack("4q", found)
    return [interval, round(left / 1000)]


@operation("timers epoll", Makes("fd", "timer"), tuple(CLOCKS), KILOSECONDS, (0, 3), ("relative", "absolute"))
def timerfd(fd, clock, first, interval, how):
    place(call("timerfd_create", CLOCKS[clock], 0), fd)
    absolute = bool(first) and how == "absolute"
    start = math.ceil(time.clock_gettime(CLOCKS[clock])) if absolute else 0
    call("timerfd_settime", fd, int(absolute), _setting(first, interval, start), 0)
    if not first:
        select.select([fd], [], [])


@operation("timers", Makes("timer"), tuple(CLOCKS), KILOSECONDS, (0, 3), ("USR2", "RTMIN"))
def timer(name, clock, first, interval, sent):
    """Start a POSIX timer.  Its signal is blocked, so that it waits if the timer runs out."""
    number = NUMBERS[sent]
    if name in timers or number in signal.sigpending():
        return "busy"
    signal.signal(number, count)
    block(sent)
    made = ctypes.c_long()
    call("timer_create", CLOCKS[clock], struct.pack("qii48x", 5, number, 0), ctypes.byref(made))
    timers[name] = made.value, number
    call("timer_settime", made.value, 0, _setting(first, interval), 0)
    while not first and number not in signal.sigpending():
        time.sleep(0.001)
    return None


@operation("timers", Uses("timer"), weight=1)
def timer_delete(name):
    return name in timers and call("timer_delete", timers.pop(name)[0])


@operation("timers", (0, 1, 2), KILOSECONDS, (0, 3))
def interval_timer(which, first, interval):
    signal.setitimer(which, first * 1000, first and interval * 1000)


@operation("timers", ("monotonic", "boot"))
def clock(name):
    """Whether the clock went on from its last reading, without a leap."""
    now = time.clock_gettime(CLOCKS[name])
    before, readings[name] = readings.get(name, now), now
    return 0 <= now - before < 1000


@member(LOOKS)
def _signals():
    yield "signals caught", sorted(caught.items())
    yield "signals pending", sorted(signal.sigpending())
    yield "signals blocked", sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
    used = sum(1 << number - 1 for number in (*NUMBERS.values(), signal.SIGIO, signal.SIGURG, signal.SIGTTOU))
    yield "signals handlers", [hex(int(mask, 16) & used) for mask in dispositions()]
    for which in range(3):
        yield f"itimer {which} left", [round(seconds / 1000) for seconds in signal.getitimer(which)]
    for name, (made, _) in timers.items():
        yield f"timer {name} left", attempt(_left, "timer_gettime", made)
    for fd in FDS:
        if attempt(kind_of, fd) == "timerfd":
            yield f"fd {fd} timer", _left("timerfd_gettime", fd)


@member(LAST_LOOKS)
def use_up():
    for name in NAMES:
        yield f"signal {name} queued", list(iter(lambda name=name: take(name), None))


@member(AFTER_FORK)
def _forked(_how):
    caught.clear()
    timers.clear()
