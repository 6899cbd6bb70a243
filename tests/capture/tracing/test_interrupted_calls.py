"""Which calls a dump interrupts, how long they have left, and what they are restarted as."""

import ctypes
import io
import os
import signal
import socket
import struct

import pytest
from msgspec.structs import astuple

from omcore.capture import pod_processes
from omcore.capture.tracing import interrupted_calls, short_calls
from omcore.capture.tracing.detours import RESTARTS
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import X86_64
from tests.support.capturekit import x86_only
from tests.support.waiting import wait_for

pytestmark = x86_only

ME, SECOND, EINTR, RESTARTS_IF_ASKED = os.getpid(), 10**9, 2**64 - 4, 2**64 - 512
POLL, RESTARTED, SLEEP = X86_64["poll"], X86_64["restart_syscall"], X86_64["clock_nanosleep"]
THREE_SECONDS = ctypes.create_string_buffer(struct.pack("2q", 3, 0))
SPAN = ctypes.addressof(THREE_SECONDS)


class Clock:
    def __init__(self, now=100 * SECOND):
        self.moment = now

    def now(self):
        return self.moment


@pytest.mark.parametrize(
    ("name", "arguments", "fails", "timeout"),
    [
        ("poll", [0, 0, 1500, 0], True, 1_500_000_000),
        ("poll", [0, 0, 2**64 - 1, 0], True, None),
        ("nanosleep", [SPAN, 0, 0, 0], True, 3 * SECOND),
        ("clock_nanosleep", [1, 0, SPAN, 0], True, 3 * SECOND),
        ("clock_nanosleep", [1, 1, SPAN, 0], False, None),
        ("clock_nanosleep", [2, 0, SPAN, 0], True, None),
        ("rt_sigtimedwait", [0, 0, 0, 8], True, None),
        ("futex", [0, 0, 0, SPAN], True, None),
        ("futex", [0, 0, 0, 0], False, None),
        ("wait4", [0, 0, 0, 0], False, None),
    ],
    ids=lambda value: "" if isinstance(value, list) else None,
)
def test_a_stop_ends_some_calls_and_the_timeout_of_some_is_known(name, arguments, fails, timeout):
    assert interrupted_calls.fails_after_stop(X86_64[name], arguments) == fails
    assert interrupted_calls.timeout_of(ME, X86_64[name], arguments) == timeout


@pytest.mark.parametrize(
    ("name", "operation", "code"),
    [
        ("pause", 0, RESTARTS),
        ("wait4", 0, RESTARTS_IF_ASKED),
        ("futex", 128, RESTARTS_IF_ASKED),
        ("futex", 6, 0),
        ("mmap", 0, 0),
    ],
)
def test_a_call_tells_how_a_handler_ends_it(name, operation, code):
    assert interrupted_calls.restart_code(X86_64[name], [0, operation, 0, 0]) == code


@pytest.mark.parametrize(
    ("call", "left", "filtered", "instead"),
    [
        (("epoll_wait", 3, 4, 5, 9000), 1_000_001, False, ("epoll_wait", 3, 4, 5, 2)),
        (("epoll_pwait2", 3, 4, 5, 6), 1_000_001, False, ("epoll_pwait", 3, 4, 5, 2)),
        (("nanosleep", 3, 0, 0, 6), 1_000_001, False, ("poll", 0, 0, 2, 6)),
        (("nanosleep", 3, 0, 0, 6), 1_000_001, True, ("nanosleep", 3, 0, 0, 6)),
        (("nanosleep", 3, 0, 0, 6), 2**62, False, ("nanosleep", 3, 0, 0, 6)),
    ],
)
def test_a_wait_is_restarted_with_the_time_that_it_has_left(monkeypatch, call, left, filtered, instead):
    monkeypatch.setattr(pod_processes, "filters_calls", lambda thread: filtered)
    assert interrupted_calls.shortened(ME, X86_64[call[0]], [*call[1:]], left) == (X86_64[instead[0]], [*instead[1:]])


def test_a_sleep_that_asked_for_its_remainder_sleeps_that():
    remainder = (ctypes.c_long * 2)()
    place = ctypes.addressof(remainder)
    assert interrupted_calls.shortened(ME, SLEEP, [1, 0, SPAN, place], SECOND + 5) == (SLEEP, [1, 0, place, place])
    assert list(remainder) == [1, 5]


def test_a_wait_for_a_signal_gets_its_new_timeout_below_the_stack(children):
    pid, waits = children.holding().stop().pid, X86_64["rt_sigtimedwait"]
    number, arguments = interrupted_calls.shortened(pid, waits, [3, 4, 5, 8], SECOND + 5)
    assert (number, pod_processes.peek(pid, arguments[2], 16)) == (waits, struct.pack("2q", 1, 5))


def saved_waits(*rows):
    return interrupted_calls.ENTRY.read({"waits": list(rows)})


@pytest.mark.parametrize(
    ("number", "arguments", "again"),
    [
        (POLL, [3, 1, 9000, 0], (POLL, [3, 1, 2000, 0])),
        (RESTARTED, [3, 1, 9000, 0], (POLL, [3, 1, 2000, 0])),
        (POLL, [4, 1, 9000, 0], (POLL, [4, 1, 9000, 0])),
        (RESTARTED, [4, 1, 9000, 0], None),
        (X86_64["wait4"], [3, 1, 9000, 0], None),
    ],
)
def test_only_the_very_call_that_was_saved_is_shortened(number, arguments, again):
    waits = Waits.load(saved_waits([ME, 102 * SECOND, POLL, 3, 1, 9000, 0]), Clock())
    assert waits.again(ME, number, arguments) == again


def test_a_restored_sleep_keeps_its_saved_deadline_whatever_its_remainder_says():
    remainder = (ctypes.c_long * 2)(1, 0)
    call = [1, 0, SPAN, ctypes.addressof(remainder)]
    Waits.load(saved_waits([ME, 102 * SECOND, SLEEP, *call]), Clock()).again(ME, SLEEP, call)
    assert list(remainder) == [2, 0]


@pytest.mark.parametrize(("clock", "timed"), [(1, True), (2, False)])
def test_the_remainder_gives_a_deadline_unless_it_counts_processor_time(clock, timed):
    assert Waits(clock=Clock()).timed(ME, SLEEP, [clock, 0, SPAN, SPAN]) == timed


@pytest.mark.parametrize(("name", "endangered"), [("poll", True), ("read", False), ("wait4", False)])
def test_a_failed_dump_endangers_a_call_that_would_return_early(name, endangered):
    assert Waits.load(saved_waits([2, 0, X86_64[name], 0, 0, 0, 0]), Clock()).endangered([]) == endangered


@pytest.fixture
def waiting(children):
    """Returns a child that is inside a call."""

    def start(call, number):
        child = children.python("libc; span = (ctypes.c_long * 4)(600)")
        child.run(f"print(None, flush=True); {call}")
        wait_for(lambda: procfs.read(child.pid, "syscall").startswith(b"%d " % number))
        return child.asleep()

    return start


def restarted(child):
    os.kill(child.stop().pid, signal.SIGCONT)
    wait_for(lambda: procfs.read(child.pid, "syscall").startswith(b"%d " % RESTARTED))
    return child.asleep()


def test_a_call_keeps_its_deadline_from_one_stop_to_the_next(waiting):
    child, clock = waiting("libc.poll(0, 0, 600_000)", POLL), Clock()
    before = Waits([child.pid], clock)
    (wait,) = rows = before.save([child.pid])
    assert 600 * SECOND < wait.ends_ns <= 700 * SECOND
    clock.moment += 50 * SECOND
    assert Waits([restarted(child).pid], clock, before).save([child.pid]) == rows


def test_a_restarted_call_is_recognised_only_while_its_thread_sleeps_in_it(waiting):
    child = restarted(waiting("libc.poll(0, 0, 600_000)", POLL))
    if b"poll" not in procfs.read(child.pid, "wchan"):
        pytest.skip("this kernel does not name the place")
    assert [wait.number for wait in Waits([child.pid], Clock()).save([child.pid])] == [POLL]
    assert not Waits([child.stop().pid], Clock()).endangered([])


def test_the_sleep_of_a_process_that_the_user_had_stopped_is_not_made_longer(waiting):
    child = waiting("libc.clock_nanosleep(1, 0, span, ctypes.byref(span, 16))", SLEEP).stop()
    waits = Waits([child.pid], Clock())
    ((_, ends, number, *arguments),) = map(astuple, waits.save([child.pid]))
    pod_processes.poke(child.pid, arguments[3], struct.pack("2q", 900, 0))
    assert waits.timed(child.pid, number, arguments)
    assert waits.save([child.pid])[0].ends_ns == ends


@pytest.mark.parametrize(("last_ran", "ends_s"), [("4000.0", 694), ("0.0", 700)])
def test_a_wait_began_when_its_thread_last_ran(waiting, monkeypatch, last_ran, ends_s):
    def with_sched(path, **options):
        moment = "10000.0" if "thread-self" in path else last_ran
        return io.StringIO(f"job (2)\nse.exec_start : {moment}\n") if path.endswith("/sched") else open(path, **options)

    pid = waiting("libc.poll(0, 0, 600_000)", POLL).pid
    monkeypatch.setattr(interrupted_calls, "open", with_sched, raising=False)
    assert Waits([pid], Clock()).save([pid])[0].ends_ns == ends_s * SECOND


def dumped(images, thread, number, arguments, result, rewound=False):
    registers = {11: result, 12: 0x1002, 16: number, 17: 0x1000 if rewound else 0x1002}
    images.put(f"core-{thread}.img", {1: 1, 2: {2: registers | dict(zip((15, 14, 13, 8), arguments, strict=True))}})


def test_an_interrupted_call_is_found_in_the_images_and_keeps_its_deadline(images):
    rows = saved_waits([2, 102 * SECOND, POLL, 3, 1, 9000, 0])
    waits = Waits.load(rows, Clock())
    dumped(images, 2, POLL, [3, 1, 9000, 0], EINTR)
    dumped(images, 3, POLL, [3, 1, 9000, 0], result=1)
    images.put("core-4.img", {1: 1})
    assert waits.save(interrupted_calls.note(images.fd, waits)) == rows


def test_the_images_of_other_processors_have_no_interrupted_calls(images, monkeypatch):
    dumped(images, 2, POLL, [3, 1, 9000, 0], EINTR)
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(["Linux", "", "", "", "aarch64"]))
    assert interrupted_calls.note(images.fd, Waits()) == []


@pytest.mark.parametrize(("name", "noted"), [("pause", True), ("mmap", False)])
def test_a_rewound_call_is_noted_if_a_handler_could_end_it(images, children, name, noted):
    pid = children.python("signal.signal(signal.SIGUSR1, print)").pid
    dumped(images, pid, X86_64[name], [0, 0, 0, 0], X86_64[name], rewound=True)
    assert interrupted_calls.note(images.fd, Waits()) == [pid] * noted


def is_short(name, *arguments, done=4):
    return short_calls.is_short(ME, X86_64[name], [*arguments, 0, 0, 0][:4], done, pc=0x1002, rcx=0x1002)


def test_a_write_is_short_if_it_would_have_waited_for_the_rest(keep):
    _, writer = keep(os.pipe())
    assert [is_short("write", writer, 0, 10, done=done) for done in (0, 4, 10)] == [False, True, False]
    os.set_blocking(writer, False)
    assert not is_short("write", writer, 0, 10)


def test_all_buffers_of_a_write_count(keep):
    vectors, (_, writer) = (ctypes.c_long * 4)(0x1000, 4, 0x2000, 6), keep(os.pipe())
    assert [is_short("writev", writer, ctypes.addressof(vectors), 2, done=done) for done in (4, 10)] == [True, False]


def test_only_a_read_of_endless_bytes_is_short(keep):
    assert is_short("getrandom", 0x1000, 10)
    assert is_short("read", keep(os.open("/dev/zero", os.O_RDONLY)), 0, 10)
    assert not is_short("read", keep(os.pipe())[0], 0, 10)


@pytest.mark.parametrize(
    ("kind", "flags", "short"),
    [(socket.SOCK_STREAM, socket.MSG_WAITALL, True), (socket.SOCK_STREAM, 0, False), (socket.SOCK_DGRAM, 0x100, False)],
)
def test_a_receive_is_short_only_if_it_wanted_all_of_a_stream(keep, kind, flags, short):
    assert is_short("recvfrom", keep(socket.socket(type=kind)).fileno(), 0, 10, flags) == short
