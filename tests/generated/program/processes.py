"""Children and threads, and how an operation reaches the one that is to run it.

An actor is "/" for the first process, "/a" and "/a/b" for those below it, and "/a:t" for a thread.  Each process reads
operations on its standard input and answers on its standard output, so a child can leave its job.
"""

import ctypes
import fcntl
import json
import os
import queue
import resource
import select
import signal
import socket
import threading
import time

from tests.generated.program import signals
from tests.generated.program.table import (
    AFTER_FORK,
    LAST_LOOKS,
    LOOKS,
    OPERATIONS,
    Makes,
    Uses,
    attempt,
    call,
    member,
    operation,
    text_of,
)

OWN_FDS = 100
"""The interpreter's own descriptors start here."""
FIRST_SESSION = os.getsid(0)
CHILD = Uses("child")
STOPS = {"STOP": signal.SIGSTOP, "TSTP": signal.SIGTSTP, "TTIN": signal.SIGTTIN}
CHANGES = {"ended": os.WEXITED, "stopped": os.WSTOPPED, "continued": os.WCONTINUED}
PRCTL = {"name": 15, "timerslack": 29, "no_new_privs": 38, "no_huge_pages": 41}

children = {}
threads = {}
waits = {}
ancestors = []


def aside(fd):
    moved = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, OWN_FDS)
    os.close(fd)
    return moved


def lines(fd):
    rest = b""
    while data := os.read(fd, 65536):
        *whole, rest = (rest + data).split(b"\n")
        yield from whole


def start_time(pid):
    return text_of(f"/proc/{pid}/stat").rpartition(")")[2].split()[19]


class Child:
    def __init__(self, pid, orders, answers):
        self.pid, self.fds, self.answers = pid, (orders, answers), lines(answers)
        self.state, self.started = "running", start_time(pid)

    def ask(self, actor, *words):
        if self.state != "running":
            return self.state
        os.write(self.fds[0], " ".join(map(str, (0, actor, *words))).encode() + b"\n")
        return json.loads(next(self.answers, b'0 "no answer"').partition(b" ")[2])

    def reaches(self, state):
        """Wait for a change, and leave it for `wait` to find."""
        os.waitid(os.P_PID, self.pid, CHANGES[state] | os.WEXITED | os.WNOWAIT)
        self.state = state

    def close(self):
        for fd in self.fds:
            os.close(fd)


def serve():
    """Answer each line `NUMBER ACTOR OPERATION ARGUMENTS` with `NUMBER JSON`."""
    for line in lines(0):
        number, actor, name, *arguments = line.decode().split()
        answer = perform(actor, name, [int(one) if one.isdigit() else one for one in arguments])
        if not ancestors and {"disk", "blind", "family"} & {*OPERATIONS[name].traits}:
            settle()
        data = f"{number} {json.dumps(answer)}\n".encode()
        while data:
            data = data[os.write(1, data) :]
    os._exit(99)


def perform(actor, name, arguments):
    process, colon, thread = actor.partition(":")
    if process != "/":
        first, _, rest = process[1:].partition("/")
        return children[first].ask(f"/{rest}{colon}{thread}", name, *arguments) if first in children else "nobody"
    if thread:
        return in_thread(thread, OPERATIONS[name].run, *arguments)
    return attempt(OPERATIONS[name].run, *arguments)


def start_thread(function):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return thread


def join(thread):
    thread.join()
    while os.path.exists(f"/proc/self/task/{thread.native_id}"):  # only then are its mutexes released
        time.sleep(0.001)


def in_thread(name, *work):
    if name not in threads:
        orders, answers = queue.SimpleQueue(), queue.SimpleQueue()

        def run():
            for order in iter(orders.get, None):
                answers.put(attempt(*order))

        threads[name] = start_thread(run), orders, answers
    threads[name][1].put(work)
    return threads[name][2].get()


@operation("threads", ("t", "u"), weight=1)
def end_thread(name):
    if name in threads:
        thread, orders, _ = threads.pop(name)
        orders.put(None)
        join(thread)


@operation("threads", Makes("wait"), ("read", "recv", "poll", "select", "epoll"), ("forever", "timed"), weight=4)
def begin_wait(name, how, limit):
    """Let a thread block in a system call, until `end_wait`."""
    if name in waits:
        return
    ends = [one.detach() for one in socket.socketpair()] if how == "recv" else os.pipe()
    fds, result = [aside(fd) for fd in ends], []
    room, milliseconds = ctypes.create_string_buffer(128), -1 if limit == "forever" else 1_000_000
    if how == "epoll":
        fds.append(aside(call("epoll_create1", 0)))
        call("epoll_ctl", fds[2], 1, fds[0], select.EPOLLIN.to_bytes(16, "little"))
    if how == "select":
        room.raw = (1 << fds[0]).to_bytes(128, "little")
    words = {
        "read": ("read", fds[0], room, 8),
        "recv": ("recv", fds[0], room, 8, 0),
        "poll": ("poll", (ctypes.c_int * 2)(fds[0], select.POLLIN), 1, milliseconds),
        "select": ("select", fds[0] + 1, room, 0, 0, 0 if limit == "forever" else (ctypes.c_long * 2)(1000, 0)),
        "epoll": ("epoll_wait", fds[-1], room, 1, milliseconds),
    }[how]
    thread = start_thread(lambda: result.append(attempt(call, *words)))
    futex = {"x86_64": "202", "aarch64": "98"}[os.uname().machine]
    while not result and text_of(f"/proc/self/task/{thread.native_id}/syscall").split()[0] in ("running", "-1", futex):
        time.sleep(0.001)
    waits[name] = thread, fds, result


@operation("threads", Uses("wait"))
def end_wait(name):
    if name not in waits:
        return None
    thread, fds, result = waits.pop(name)
    os.write(fds[1], b"go")
    join(thread)
    for fd in fds:
        os.close(fd)
    return result


@operation("children", Makes("child"), ("inheriting", "inheriting", "bare"), weight=4)
def fork(name, how):
    """`how` can also be "sharing": the child keeps its mappings, and closes its descriptors."""
    if name in children:
        return "exists"
    (their_orders, orders), (answers, their_answers) = os.pipe(), os.pipe()
    parent, pid = os.getpid(), os.fork()
    if not pid:
        os.dup2(their_orders, 0)
        os.dup2(their_answers, 1)
        for fd in (their_orders, orders, answers, their_answers):
            os.close(fd)
        os.closerange(OWN_FDS, 2 * OWN_FDS)
        ancestors.append(parent)
        for function in AFTER_FORK:
            function(how)
        serve()
    os.close(their_orders)
    os.close(their_answers)
    children[name] = Child(pid, aside(orders), aside(answers))
    children[name].ask("/", "pause")
    return None


@operation("")
def pause():
    return os.getpid()


@operation("")
def count_children():
    return len(children)


@operation("")
def settle():
    """Let every process handle the signals of a group or a lease, before more come and merge with them."""
    for child in children.values():
        child.ask("/", "settle")


@operation("")
def end_children():
    """Orphans would end at a time of their own."""
    for name in list(children):
        end(name, 0)
        wait(name, "ended")


@operation("")
def exit_(status):
    end_children()
    os._exit(status)


@operation("children", CHILD, (0, 1, 7))
def end(name, status):
    """Let a child end.  It stays a zombie until `wait`."""
    if name in children and children[name].state != "ended":
        resume(name)
        children[name].ask("/", "exit", status)
        children[name].reaches("ended")


@operation("children stops", CHILD, ("ended", *CHANGES))
def wait(name, change):
    if name not in children:
        return None
    found = os.waitid(os.P_PID, children[name].pid, CHANGES[change] | os.WNOHANG)
    if found and change == "ended":
        children.pop(name).close()
    return found and [found.si_code, found.si_status]


@operation("")
def expect(number):
    """What the signal would do, and how often it was caught so far."""
    effect = "kills" if number == signal.SIGKILL else signals.effect(number)
    if effect == "kills":
        end_children()
    return [effect, signals.caught[number]]


@operation("")
def receive(number, effect, before):
    """Wait for a signal: one that goes through a deputy may come after the next operation."""
    while (effect == "caught" and signals.caught[number] == before) or (
        effect == "waits" and number not in signal.sigpending()
    ):
        time.sleep(0.001)


@operation("signals", CHILD, (*signals.SENT, "KILL"), weight=4)
def kill(name, sent):
    if name not in children or children[name].state != "running":
        return None
    child, number = children[name], signals.NUMBERS.get(sent, signal.SIGKILL)
    effect, before = child.ask("/", "expect", int(number))
    os.kill(child.pid, number)
    child.reaches("ended") if effect == "kills" else child.ask("/", "receive", int(number), effect, before)
    return effect


@operation("stops", CHILD, tuple(STOPS), weight=5)
def stop(name, sent):
    if name not in children or children[name].state != "running":
        return
    child = children[name]
    if os.getpgid(child.pid) != child.pid and child.ask("/", "count_children"):
        sent = "STOP"  # they would stay in our group, and their end could orphan it and so send it SIGHUP
    if sent != "STOP":  # these stop no orphaned group: give the child one of its own, as a shell does
        os.setpgid(child.pid, child.pid)
    os.kill(child.pid, STOPS[sent])
    child.reaches("stopped")


@operation("stops", CHILD)
def resume(name):
    if name in children and children[name].state == "stopped":
        os.kill(children[name].pid, signal.SIGCONT)
        children[name].state = "running"
        children[name].ask("/", "pause")


@operation("groups", CHILD, CHILD, traits="family")
def join_group(name, leader):
    if name in children and leader in children and children[name].state == "running":
        os.setpgid(children[name].pid, children[leader].pid)


@operation("groups", ("group", "session"), traits="family")
def lead(what):
    if ancestors and not any(child.state == "stopped" for child in children.values()):  # those would be hung up on
        os.setpgid(0, 0) if what == "group" else os.setsid()


@operation("groups", CHILD, traits="family")
def signal_group(name):
    if name in children:
        os.killpg(os.getpgid(children[name].pid), signal.SIGURG)


@operation("groups", traits="family")
def family():
    known = [*ancestors, os.getpid()]
    asked = (os.getpgrp(), os.getppid() if ancestors else 0, os.getsid(0) if os.getsid(0) != FIRST_SESSION else 0)
    return [known.index(pid) if pid in known else "other" if pid else "first" for pid in asked]


@operation("groups", traits="trapped")
def parent():
    """Whether the parent has its PID, and what the calls on the job's first process find by its own."""
    if not ancestors:
        return False
    first = ancestors[0]
    os.kill(first, 0)
    call("sigqueue", first, 0, 0)
    return [
        os.getppid() == ancestors[-1],
        os.getpgid(first) >= 0,
        os.getsid(first) >= 0,
        os.getpriority(os.PRIO_PROCESS, first),
    ]


@operation("ages", CHILD, weight=4)
def same_start(name):
    """Java and psutil tell by this that a PID is still their child."""
    return name in children and start_time(children[name].pid) == children[name].started


@operation("settings", tuple(PRCTL), (1, 70000), traits="thread")
def prctl(what, value):
    call("prctl", PRCTL[what], {"name": b"n%d" % value, "timerslack": value}.get(what, 1), 0, 0, 0)


@operation("settings", ("22", "77", "27"))
def umask(mask):
    return os.umask(int(str(mask), 8))


@operation("settings", ("NOFILE", "FSIZE", "MSGQUEUE"), (1, 2))
def limit(what, step):
    which = getattr(resource, f"RLIMIT_{what}")
    resource.setrlimit(which, (step * (400 if what != "FSIZE" else 1 << 30), resource.getrlimit(which)[1]))


@operation("")
def host_name():
    """Every move changes it, so it is never drawn.  It shows that a mismatch is found."""
    return os.uname().nodename


@operation("settings", traits="thread")
def nice():
    return os.nice(1)


def _of_thread():
    name = ctypes.create_string_buffer(16)
    call("prctl", 16, name, 0, 0, 0)
    return {
        "name": name.value.decode(),
        "nice": os.nice(0),
        "prctl": [call("prctl", number, 0, 0, 0, 0) for number in (30, 42)],
        "no_new_privs": bool(os.getuid() or call("prctl", 39, 0, 0, 0, 0)),  # a user's job has it from the start
        "pending": sorted(signal.sigpending()),
    }


@member(LOOKS)
def _process():
    yield from ((f"process {key}", value) for key, value in _of_thread().items())
    for name in threads:
        yield from ((f"thread {name} {key}", value) for key, value in in_thread(name, _of_thread).items())
    mask = os.umask(0)
    os.umask(mask)
    yield "process umask", mask
    limits = (resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE, resource.RLIMIT_MSGQUEUE)
    yield "process limits", [resource.getrlimit(which) for which in limits]
    for name, child in children.items():
        found = os.waitid(os.P_PID, child.pid, sum(CHANGES.values()) | os.WNOHANG | os.WNOWAIT)
        yield f"child {name} change", found and [found.si_code, found.si_status]


def _clocks():
    usage = (one for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN) for one in resource.getrusage(who)[:2])
    return [time.process_time(), *os.times()[:4], *usage, min(resource.getrusage(0).ru_maxrss, _PEAK_KIB)]


_PEAK_KIB = len(b"x" * (48 << 20)) >> 10  # above what a restore touches
readings = _clocks()


@member(LOOKS)
def _cpu_clocks():
    before, readings[:] = readings[:], _clocks()
    if os.uname().machine == "x86_64":
        yield "process clocks that went back", [at for at, old in enumerate(before) if readings[at] < old]


@member(LAST_LOOKS)
def _use_up():
    for name in list(waits):
        yield f"wait {name} result", end_wait(name)


@operation("")
def look():
    return {key: value for function in LOOKS for key, value in function()}


@operation("")
def use_up():
    return {key: value for function in LAST_LOOKS for key, value in function()}


@member(AFTER_FORK)
def _forked(_how):
    readings[:] = _clocks()
    children.clear()
    threads.clear()
    waits.clear()
