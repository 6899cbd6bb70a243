"""Holding and releasing the threads of a running program."""

import contextlib
import os
import signal
import subprocess
import sys
import threading

import pytest

from omcore.host.linux import procfs, ptrace
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold

pytestmark = pytest.mark.io

COUNTS = """
import os, select, signal, sys
caught, wake = os.pipe2(os.O_NONBLOCK)
signal.set_wakeup_fd(wake)  # one byte for each signal, whereas Python calls a handler once for several
signal.signal(signal.SIGRTMIN, lambda *_: None)
print(flush=True)
sent = count = 0
while not select.select([0], [], [], 0)[0]:
    os.kill(os.getpid(), signal.SIGRTMIN)
    sent += 1
    if select.select([caught], [], [], 0)[0]:
        count += len(os.read(caught, 99))
print(sent, count)
"""
BREEDS = """
import threading
def breed():
    while True:
        (child := threading.Thread(target=int)).start()
        child.join()
for _ in range(3):
    threading.Thread(target=breed, daemon=True).start()
print(flush=True)
input()
"""
EXECS = """
import os, sys, threading
def replace():
    input()
    os.execv("/bin/sh", ["sh", "-c", "echo replaced; read line"])
threading.Thread(target=replace).start()
(sleeper := threading.Thread(target=threading.Event().wait)).start()
print("", sleeper.native_id, sep="\\n", flush=True)
sleeper.join()
"""


@contextlib.contextmanager
def start(program):
    child = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    child.stdout.readline()
    try:
        yield child
    finally:
        child.kill()  # without a wait: that would hang if a failed test had left a thread traced


def test_no_signal_is_lost():
    with start(COUNTS) as child:
        for _ in range(1000):
            with ThreadHold() as hold:
                hold.take(lambda: [child.pid], 30)
        sent, count = map(int, child.communicate(b"\n")[0].split())
    assert count == sent > 0


@pytest.mark.long
def test_threads_that_are_born_meanwhile_are_held_too():
    with start(BREEDS) as child:
        for _ in range(50):
            with ThreadHold() as hold:
                hold.take(lambda: [child.pid], 30)
                os.kill(child.pid, signal.SIGCONT)
                assert {procfs.state(thread) for thread in procfs.threads(child.pid)} - set("ZX") == {"t"}
        child.communicate(b"\n")
    assert child.returncode == 0


def test_a_thread_with_another_tracer_is_given_up():
    with start("print(flush=True); input()") as child:
        with ThreadHold() as first, ThreadHold() as second:
            first.take(lambda: [child.pid], 30)
            with pytest.raises(SeizeError):
                second.take(lambda: [child.pid], 0.01)
            assert procfs.state(child.pid) == "t"
        child.communicate(b"\n")
    assert child.returncode == 0


def test_a_thread_that_an_exec_has_put_in_the_place_of_a_held_one_is_held_too(monkeypatch):
    with start(EXECS) as child, ThreadHold() as hold:

        def pids():
            if hold.threads and not replaced:
                child.stdin.write(b"\n")
                child.stdin.flush()
                replaced.append(child.stdout.readline())
            return [child.pid]

        replaced = []
        child.stdout.readline()
        monkeypatch.setattr(procfs, "threads", lambda pid: [pid])  # as if the others were born after the listing
        hold.take(pids, 30)
        assert replaced == [b"replaced\n"]
        assert procfs.state(child.pid) == "t"


def test_an_exec_that_waits_for_a_thread_of_an_earlier_hold_does_not_block():
    with start(EXECS) as child, ThreadHold() as hold:
        sleeper = int(child.stdout.readline())
        ptrace.hold(sleeper)
        child.stdin.write(b"\n")
        child.stdin.flush()
        os.waitid(os.P_PID, sleeper, os.WEXITED | os.WNOWAIT)
        (last_resort := threading.Timer(30, child.kill)).start()
        hold.take(lambda: [child.pid], 30)
        last_resort.cancel()
        assert procfs.state(child.pid) == "t"


@pytest.mark.parametrize("stopped", [False, True])
def test_a_thread_that_an_earlier_hold_could_not_release_is_held(stopped):
    with start("print(flush=True); input()") as child:
        ptrace.ptrace(ptrace.SEIZE, child.pid)
        if stopped:
            ptrace.interrupt(child.pid)
            os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)
        with ThreadHold() as hold:
            hold.take(lambda: [child.pid], 30)
            assert procfs.state(child.pid) == "t"
        child.communicate(b"\n")
    assert child.returncode == 0
