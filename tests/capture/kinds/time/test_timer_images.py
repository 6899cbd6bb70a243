"""A timer that expires during the dump is not lost, and one that the copy sets itself is not restored twice."""

import errno
import signal
import struct
import time

import pytest

from omcore.capture import clocks, pod_processes
from omcore.capture.kinds.time import alarms, signal_timers
from omcore.capture.kinds.time.signal_timers import SignalTimers
from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import CallFailed
from tests.support.capturekit import encoded, siginfo, tree
from tests.support.waiting import wait_for

REAL, POSIX, BY_TIMER = 1, 4, -2
QUEUED = 40  # a real-time signal


def interval(left_s=0, left_us=0):
    return REAL, {1: 0, 2: 0, 3: left_s, 4: left_us}


def posix(name=0, number=signal.SIGUSR1, left_s=0, left_ns=0, clock=time.CLOCK_MONOTONIC):
    return POSIX, {1: name, 2: clock, 3: number, 7: 0, 8: 0, 9: left_s, 10: left_ns}


def core(*timers, pending=()):
    return {1: 1, 3: {1: 1, 7: list(timers), 10: [(1, {1: info}) for info in pending]}}


def with_timer(children, number, when="0, 1", clock=time.CLOCK_MONOTONIC, flags=0):
    """A process that blocks a signal, which its timer 0 sends at this second and nanosecond."""
    return children.python(
        f"signal.pthread_sigmask(signal.SIG_BLOCK, [{number}]); libc = ctypes.CDLL('librt.so.1')\n"
        f"timer, event = ctypes.c_void_p(), (ctypes.c_int * 16)(0, 0, {number})\n"
        f"libc.timer_create({clock}, event, ctypes.byref(timer))\n"
        f"assert libc.timer_settime(timer, {flags}, (ctypes.c_long * 4)(0, 0, {when}), None) == 0"
    )


def expired(children, number):
    child = with_timer(children, number)
    wait_for(lambda: pod_processes.pending(child.pid, number))
    return child.stop().pid


def kept(images, pid, before):
    images.put(f"core-{pid}.img", before)
    alarms.keep(images.fd, [pid])
    return images.get(f"core-{pid}.img")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (core(interval()), core(interval(left_us=1))),
        (core(interval(left_s=3)), None),
        (core(interval(), pending=[siginfo(signal.SIGALRM)]), None),
    ],
    ids=["missed", "still running", "saved"],
)
def test_an_alarm_is_rearmed_only_if_the_dump_has_missed_its_signal(images, children, before, after):
    assert kept(images, expired(children, signal.SIGALRM), before) == encoded(after or before)


def test_of_two_timers_with_one_signal_only_the_sender_is_rearmed(images, children):
    pid = expired(children, signal.SIGUSR1)
    assert kept(images, pid, core(posix(0), posix(1))) == encoded(core(posix(0, left_ns=1), posix(1)))
    saved = core(posix(0), pending=[siginfo(signal.SIGUSR1, BY_TIMER, timer=0)])
    assert kept(images, pid, saved) == encoded(saved)


def restored(images, **carried):
    saved = {"alarms": {"rows": [], "taken": [], "dated": [], "calendar": 0} | carried} if carried else {}
    SignalTimers().before_restore(tree(images=images.fd, saved=saved))


def test_carried_timers_and_their_signals_are_taken_out_of_the_image(images):
    other = siginfo(signal.SIGTERM)
    images.put("core-2.img", before := core(posix(0, left_s=5), posix(1, left_s=5), pending=[siginfo(QUEUED), other]))
    restored(images)
    assert images.get("core-2.img") == encoded(before)
    restored(images, rows=[[2, 0, 1, 10**9, 0], [2, 0, siginfo(QUEUED)]], taken=[[2, QUEUED]])
    assert images.get("core-2.img") == encoded(core(posix(0), posix(1, left_s=5), pending=[other]))
    assert stops.saved_signals(images.fd, 2) == [signal.SIGTERM]


@pytest.mark.parametrize("row", [[2, 0, b"short"], [2, 0, 1, 10**9, -1], [2, 0, 1, "soon", 0]])
def test_a_damaged_timer_is_refused(images, row):
    with pytest.raises(ValueError, match="is damaged"):
        restored(images, rows=[row])


@pytest.mark.parametrize(("nanosecond", "dated"), [(0, True), (500_000_000, False)])
def test_a_timer_that_expires_on_a_full_second_was_set_to_a_date(images, children, nanosecond, dated):
    when = f"{int(time.time()) + 3600}, {nanosecond}"
    child = with_timer(children, signal.SIGUSR1, when, time.CLOCK_REALTIME, flags=1).stop()
    images.put(f"core-{child.pid}.img", core(posix(left_s=3600, clock=time.CLOCK_REALTIME)))
    SignalTimers().save(job := tree(child, images=images.fd, saved={}, clock=clocks.Clock(clocks.offset(), child.pid)))
    assert job.saved["alarms"]["dated"] == [(child.pid, 0)] * dated


class Interrupted(clocks.Clock):
    """The clock of a shim that loses its core around every other reading."""

    readings = 0

    def now(self):
        self.readings += 1
        time.sleep(pause_s := 0.02 * (self.readings % 2))
        found = super().now()
        time.sleep(pause_s)
        return found


@pytest.mark.parametrize("first", [0, 1])
def test_a_pause_of_the_shim_does_not_shift_the_calendar(images, children, first):
    child = with_timer(children, signal.SIGUSR1, "3600, 0", time.CLOCK_REALTIME).stop()
    images.put(f"core-{child.pid}.img", core(posix(left_s=3600, clock=time.CLOCK_REALTIME)))
    clock = Interrupted(clocks.offset(), child.pid)
    clock.readings = first
    SignalTimers().save(job := tree(child, images=images.fd, saved={}, clock=clock))
    ahead = min(-time.monotonic_ns() + time.time_ns() for _ in range(10))
    assert abs(job.saved["alarms"]["calendar"] - ahead) < 10**7


class Process:
    """Stands for an agent and the job's clock.  Each call takes `slow` nanoseconds; timer 0 has `left` seconds."""

    def __init__(self, slow=0, left=0, error=0):
        self.calls, self._slow, self._left, self._error = [], slow, left, error

    def now(self):
        return 10**9 + len(self.calls) * self._slow

    def argument(self, data):
        return 0

    def read(self, address, size):
        return struct.pack("4q", 0, 0, self._left, 0)

    def call(self, name, *_):
        self.calls.append(name)
        if self._error:
            raise CallFailed(2, self._error)


@pytest.mark.parametrize(("slow", "due_s", "again"), [(0, 60, False), (10**6, 60, True), (10**6, 1.05, False)])
def test_an_alarm_that_was_set_slowly_is_set_again_unless_it_could_fire_twice(slow, due_s, again):
    process = Process(slow)
    signal_timers.Timer(2, alarms.ALARM, time.CLOCK_MONOTONIC, int(due_s * 10**9), 0).give(process, process)
    assert (len(process.calls) > 1) == again


def test_a_timer_that_was_set_again_since_its_signal_is_not_disarmed():
    process, timer = Process(left=60), alarms.SavedAlarm(0, time.CLOCK_MONOTONIC, signal.SIGUSR1, 0, 60 * 10**9)
    reader = signal_timers._Reader(-1, 2, process, [timer])
    reader._queue = [pending := signal_timers.Signal(2, 0, siginfo(signal.SIGUSR1, BY_TIMER))]
    reader._trace_back(process, 2, timer, overruns=0, when=range(1))
    assert (reader._queue, "timer_settime" in process.calls) == ([pending], False)


def test_only_an_empty_queue_means_that_no_signal_waits():
    empty, forbidden = Process(error=errno.EAGAIN), Process(error=errno.EPERM)
    assert signal_timers._take(empty, QUEUED, empty) is None
    with pytest.raises(CallFailed):
        signal_timers._take(forbidden, QUEUED, forbidden)
