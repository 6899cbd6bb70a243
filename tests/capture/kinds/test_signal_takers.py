"""A signal that comes while a program is stopped or held goes to its main thread, as it would otherwise.

Python, for one, waits for ever if another thread takes the alarm that should end the main thread's wait.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time

import pytest

from omcore.capture.tracing import stops
from omcore.host.linux import procfs
from omcore.host.linux.thread_hold import ThreadHold

pytestmark = pytest.mark.io

PAUSE = b"34" if os.uname().machine == "x86_64" else b"73"  # elsewhere it is made with ppoll()
BYSTANDER = """
import ctypes, os, signal, threading
libc = ctypes.CDLL(None)
def stand_by():
    libc.pause()
    os.write(1, b"bystander\\n")
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
signal.signal(signal.SIGALRM, lambda *_: None)
(thread := threading.Thread(target=stand_by)).start()
os.nice(10)  # only the main thread, so that it loses each race
print(thread.native_id, flush=True)
libc.pause()
os.write(1, b"main\\n")
"""
PASSING_THREADS = """
import threading
print(flush=True)
while True:
    (thread := threading.Thread(target=int)).start()
    thread.join()
"""


@contextlib.contextmanager
def started(program):
    mine = os.sched_getaffinity(0)
    child = subprocess.Popen([sys.executable, "-S", "-c", program], stdout=subprocess.PIPE)
    try:
        yield child, child.stdout.readline()
    finally:
        os.sched_setaffinity(0, mine)
        child.kill()


@contextlib.contextmanager
def waiting():
    with started(BYSTANDER) as (child, line):
        while not all(procfs.read(one, "syscall").split()[0] == PAUSE for one in (child.pid, int(line))):
            time.sleep(0.001)
        os.sched_setaffinity(0, os.sched_getaffinity(child.pid))
        yield child


def test_a_signal_that_comes_with_the_stop():
    with waiting() as child:
        os.kill(child.pid, signal.SIGALRM)
        stops.stop_and_wait([child.pid])
        with ThreadHold() as hold:
            hold.take_stopped([child.pid], 30)
            os.kill(child.pid, signal.SIGCONT)
        assert child.stdout.readline() == b"main\n"


def test_a_signal_that_comes_when_one_thread_is_held(monkeypatch):
    with waiting() as child:
        with ThreadHold() as hold:

            def arrive(thread, until):
                monkeypatch.undo()
                arrived = hold._arrive(thread, until)
                os.kill(child.pid, signal.SIGALRM)
                while int(procfs.status(child.pid)["ShdPnd"], 16):
                    time.sleep(0.001)
                return arrived

            monkeypatch.setattr(hold, "_arrive", arrive)
            hold.take(lambda: [child.pid], 30)
        assert child.stdout.readline() == b"main\n"


def test_a_signal_that_comes_when_all_are_held():
    with waiting() as child:
        with ThreadHold() as hold:
            hold.take(lambda: [child.pid], 30)
            os.kill(child.pid, signal.SIGALRM)
        assert child.stdout.readline() == b"main\n"


def test_the_stop_is_not_lost_with_a_thread_that_ends():
    with started(PASSING_THREADS) as (child, _):
        for _ in range(300):
            stops.stop_and_wait([child.pid])
            assert procfs.state(child.pid) == "T"
            os.kill(child.pid, signal.SIGCONT)
