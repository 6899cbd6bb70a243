"""State that changes all the time, and so also between a move's look at the job and its freeze.

Each change is a program of its own, in a session of its own, so that its signals disturb no other operation.  It checks
itself, and in the end says "good", or what it has found.
"""

import ctypes
import itertools
import os
import select
import signal
import struct
import sys
import time

from tests.generated.program import processes
from tests.generated.program.table import AFTER_FORK, LAST_LOOKS, call, libc, member, operation

ROOT = os.path.abspath(os.path.join(__file__, "../../../.."))
START = f"import sys; sys.path[0] = {ROOT!r}; from {__name__} import run; run(sys.argv[1])"
PAUSES_S = (0.004, 0.031, 0.013, 0.058, 0.022)
POLLS = 5000
"""Patience is counted in polls, because a freeze may last any time."""
PERIOD_S, SLACK_S = 0.01, 0.02
CREATE, REMOVE, GET_VALUE, SET_VALUE, NO_WAIT = 0o1600, 0, 12, 16, 0o4000

running = {}


def reported(pid, change):
    for _ in range(POLLS):
        if os.waitid(os.P_PID, pid, change | os.WNOHANG):
            return True
        time.sleep(0.001)
    return False


def stops(pauses):
    """A child is stopped and continued.  Each is reported once, and it echoes a byte only while it may run."""
    (orders, order), (echo, echoes) = os.pipe(), os.pipe()
    if not (pid := os.fork()):
        os.close(order)
        while os.write(echoes, os.read(orders, 1)):
            pass
        os._exit(0)
    try:
        for pause_s in pauses:
            os.kill(pid, signal.SIGSTOP)
            assert reported(pid, os.WSTOPPED), "a stop is not reported"
            os.write(order, b".")
            assert not select.select([echo], [], [], pause_s)[0], "a stopped child runs"
            assert not os.waitid(os.P_PID, pid, os.WSTOPPED | os.WCONTINUED | os.WNOHANG), "a report while it stands"
            os.kill(pid, signal.SIGCONT)
            time.sleep(pause_s)
            assert reported(pid, os.WCONTINUED), "a continuation is not reported"
            assert any(select.select([echo], [], [], 0.001)[0] for _ in range(POLLS)), "a continued child stands"
            os.read(echo, 1)
            assert not os.waitid(os.P_PID, pid, os.WSTOPPED | os.WCONTINUED | os.WNOHANG), "a report while it runs"
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _timer(clock, first_s, every_s):
    made = ctypes.c_long()
    call("timer_create", clock, struct.pack("qii48x", 0, signal.SIGRTMIN, 0), ctypes.byref(made))
    times = (part for one in (every_s, first_s) for part in divmod(round(one * 1e9), 10**9))
    call("timer_settime", made.value, 1, struct.pack("4q", *times), 0)
    return made.value


def _left_s(timer):
    setting = (ctypes.c_long * 4)()
    call("timer_gettime", timer, setting)
    return setting[2] + setting[3] / 1e9


def _keeps_moment(clock, left_s, due_s):
    before, left, after = time.clock_gettime(clock), left_s(), time.clock_gettime(clock)
    return before + left - SLACK_S < due_s < after + left + SLACK_S


def timers(pauses):
    """Signals and overruns of a periodic timer add up to its periods, and distant timers keep their moment."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGRTMIN})
    first, date, counted = time.monotonic(), time.time() + 9000, 0
    _timer(time.CLOCK_MONOTONIC, first, PERIOD_S)
    dated = _timer(time.CLOCK_REALTIME, date, 0)
    signal.setitimer(signal.ITIMER_REAL, 9000)
    alarm = signal.getitimer(signal.ITIMER_REAL)[0] + time.monotonic()
    wanted, info = struct.pack("Q120x", 1 << signal.SIGRTMIN - 1), (ctypes.c_int * 32)()
    for pause_s in pauses:
        time.sleep(4 * pause_s)
        least = (time.monotonic() - first - SLACK_S) // PERIOD_S
        call("sigwaitinfo", wanted, info)
        counted += 1 + info[5]
        assert least <= counted <= (time.monotonic() - first) // PERIOD_S + 1, "periods are lost or counted twice"
        assert _keeps_moment(time.CLOCK_REALTIME, lambda: _left_s(dated), date), "a timer has another date"
        assert _keeps_moment(time.CLOCK_MONOTONIC, lambda: signal.getitimer(0)[0], alarm), "the alarm has moved"


def _semaphore(pause_s):
    made = call("semget", 0, 1, CREATE)
    call("semctl", made, 0, SET_VALUE, 7)
    time.sleep(pause_s)
    return call("semctl", made, 0, GET_VALUE) == 7 and not call("semctl", made, 0, REMOVE)


def _queue(pause_s):
    made, sent, got = call("msgget", 0, CREATE), struct.pack("q8s", 1, b"message"), ctypes.create_string_buffer(16)
    call("msgsnd", made, sent, 8, 0)
    time.sleep(pause_s)
    call("msgrcv", made, got, 8, 0, NO_WAIT)
    return got.raw == sent and not call("msgctl", made, REMOVE, 0)


def _segment(pause_s):
    """Nobody has it attached during the pause."""
    made, found = call("shmget", 0, 4096, CREATE), []
    libc.shmat.restype = ctypes.c_long
    for value, then_s in ((7, pause_s), (0, 0)):
        assert (address := libc.shmat(made, None, 0)) != -1, "a segment is gone"
        cell = ctypes.c_int.from_address(address)
        found.append(cell.value)
        cell.value = value
        call("shmdt", address)
        time.sleep(then_s)
    return found == [0, 7] and not call("shmctl", made, REMOVE, 0)


def system_v(pauses):
    """Objects come and go.  Most of the time there is none, so that a move that looks too early sees none."""
    for pause_s, use in zip(pauses, itertools.cycle((_semaphore, _queue, _segment))):
        assert use(pause_s + 0.02), f"{use.__name__[1:]} has other content"
        time.sleep(pause_s + 0.04)


CHANGES = {change.__name__: change for change in (stops, timers, system_v)}


def run(name):
    """The program of one change: it goes on until its input ends."""
    os.closerange(3, 1024)
    print("ready", flush=True)
    try:
        CHANGES[name](itertools.takewhile(lambda _: not select.select([0], [], [], 0)[0], itertools.cycle(PAUSES_S)))
        print("good")
    except (AssertionError, OSError) as error:
        print(error)


@operation("changes", tuple(CHANGES), weight=4)
def begin_change(name):
    """Only the first process does so: a signal for a part would also reach the programs that it has started."""
    if name in running or processes.ancestors:
        return
    (their_input, ends), (said, their_output) = os.pipe(), os.pipe()
    streams = [(os.POSIX_SPAWN_DUP2, *pair) for pair in ((their_input, 0), (their_output, 1), (their_output, 2))]
    words = [sys.executable, "-S", "-E", "-c", f"import os; os.setsid()\n{START}", name]
    pid = os.posix_spawn(words[0], words, os.environ, file_actions=streams, setsigmask=())
    os.close(their_input)
    os.close(their_output)
    ends, said = processes.aside(ends), processes.aside(said)
    running[name] = pid, ends, said, processes.lines(said)
    assert (first := next(running[name][-1])) == b"ready", first


@operation("changes", tuple(CHANGES), weight=1)
def end_change(name):
    if name not in running:
        return None
    pid, ends, said, lines = running.pop(name)
    os.close(ends)
    result = [line.decode() for line in lines]
    os.close(said)
    return [*result, os.waitpid(pid, 0)[1]]


@member(LAST_LOOKS)
def _use_up():
    for name in list(running):
        yield f"change of {name}", end_change(name)


@member(AFTER_FORK)
def _forked(_how):
    running.clear()
