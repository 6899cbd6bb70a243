"""places.py SCENE: a child makes calls that depend on where it runs, and the parent prints what came of them.

A scene runs in the parent, and calls `child` once.  The child waits for the file `go` before it does its work.
"""

import contextlib
import ctypes
import fcntl
import mmap
import os
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path


def until(done):
    while not done():
        time.sleep(0.01)


def wait(name):
    until(Path(name).exists)


def say(*what):
    print(*what, file=sys.stderr, flush=True)


def child(work, before=lambda: None, meanwhile=lambda: time.sleep(0.01)):
    if pid := os.fork():
        wait("ready")
        wait("go")
        return pid
    held = before()
    Path("ready").touch()
    say("worker", os.getpid())
    while not os.path.exists("go"):
        meanwhile()
    work(*([] if held is None else [held]))
    os._exit(0)


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return type(error).__name__


def relatives():
    me, session = os.getpid(), os.getsid(0)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGRTMIN])
    living, dead = subprocess.Popen(["sleep", "infinity"]), subprocess.Popen(["true"])
    dead.wait()

    def work():
        say(
            os.getppid() == me, os.getsid(me) == session, outcome(os.kill, living.pid, 0), outcome(os.kill, dead.pid, 0)
        )
        os.setpriority(os.PRIO_PROCESS, living.pid, 19)
        say(os.getpriority(os.PRIO_PROCESS, living.pid))
        ctypes.CDLL(None).sigqueue(me, signal.SIGRTMIN, ctypes.c_long(42))
        subprocess.run(["sh", "-c", f"kill -9 {living.pid}"], check=True)
        os.kill(me, signal.SIGUSR1)

    pid = child(work)
    os.waitpid(pid, 0)
    senders = [signal.sigwaitinfo([number]).si_pid == pid for number in (signal.SIGUSR1, signal.SIGRTMIN)]
    say(senders, living.wait())


def group():
    with contextlib.suppress(PermissionError):
        os.setpgid(0, 0)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])

    def work():
        os.kill(0, signal.SIGUSR1)
        signal.sigwait([signal.SIGUSR1])
        os.setpgid(0, 0)
        os.kill(0, signal.SIGUSR2)
        say(signal.sigpending())

    pid = child(work)
    os.waitpid(pid, 0)
    say(os.getpgrp() != pid, signal.sigpending())


def signals_all_the_time():
    me, wrong = os.getpid(), []

    def before():
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.setitimer(signal.ITIMER_REAL, 0.005, 0.005)

    def ask():
        answers = os.getppid(), outcome(os.kill, me, 0), outcome(time.thread_time) != "InterruptedError"
        wrong.extend([answers] * (answers != (me, None, True)))

    os.waitpid(child(lambda: say([ask() for _ in range(200)] and wrong), before, ask), 0)


def clocks():
    last, steps = [], []

    def read():
        usage = [resource.getrusage(who)[:2] for who in (0, -1, resource.RUSAGE_THREAD)]
        own = time.clock_gettime(time.pthread_getcpuclockid(threading.get_ident()))
        now = [time.process_time(), time.thread_time(), own, *os.times()[:4], *(one for two in usage for one in two)]
        steps.extend(new - old for new, old in zip(now, last, strict=False) if not 0 <= new - old < 0.25)
        last[:] = now

    def before():
        subprocess.run([sys.executable, "-c", "sum(range(3000000))"], check=True)
        while time.process_time() < 0.3:
            pass

    os.waitpid(child(lambda: say(read(), steps), before, read), 0)


def hot_clock():
    last = [0.0, 0.0]

    def read():
        for _ in range(1000):
            assert last[0] <= (now := time.process_time())
            assert last[1] <= (own := time.thread_time())
            last[:] = now, own

    def work():
        read()
        stops = resource.getrusage(0).ru_nvcsw
        read()
        say(resource.getrusage(0).ru_nvcsw - stops < 100)
        if not os.fork():
            say(time.process_time() < last[0])
            os._exit(0)
        os.wait()

    os.waitpid(child(work, lambda: sum(range(5000000)) and None, read), 0)


def _locks(path):
    def work():
        wait("locked")
        fd = os.open(path, os.O_RDONLY)
        say(outcome(fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB))
        signal.signal(signal.SIGALRM, lambda *_: Path("waits").touch())
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        fcntl.flock(fd, fcntl.LOCK_EX)
        Path("has").touch()
        wait("tried")

    pid = child(work)
    fcntl.flock(fd := os.open(path, os.O_RDONLY), fcntl.LOCK_EX)
    Path("locked").touch()
    wait("waits")
    fcntl.flock(fd, fcntl.LOCK_UN)
    wait("has")
    tried = outcome(fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    Path("tried").touch()
    os.waitpid(pid, 0)
    say(tried, outcome(fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB))


def directory_lock():
    with tempfile.TemporaryDirectory(dir="/tmp") as path:
        _locks(path)


def var_lock():
    fd, path = tempfile.mkstemp(dir="/var/lock")
    os.close(fd)
    _locks(path)
    os.unlink(path)


def kept_lock():
    Path("input").write_text("one two")

    def before():
        fcntl.flock(fd := os.open("input", os.O_RDONLY), fcntl.LOCK_EX)
        os.read(fd, 4)
        return fd

    def work(fd):
        other = os.open("input", os.O_RDONLY)
        say(os.read(fd, 9), outcome(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB))
        os.close(fd)
        say(outcome(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB))

    os.waitpid(child(work, before), 0)


def _in_turns(fd, before):
    def work():
        wait("turn")
        os.write(fd, b"child ")
        say(end := os.lseek(fd, 0, os.SEEK_CUR))
        os.lseek(fd, 0, os.SEEK_SET)
        os.write(fd, b"P")
        os.pwrite(fd, b"R", 2)
        os.lseek(fd, end, os.SEEK_SET)
        os.fsync(fd)

    os.dup2(first := os.open("log", os.O_WRONLY | os.O_CREAT), 9)
    os.close(first)
    pid = child(work, before)
    os.write(9, b"parent ")
    Path("turn").touch()
    os.waitpid(pid, 0)
    os.write(9, b"last")
    say(Path("log").read_text())


def seeks_in_output():
    _in_turns(1, lambda: os.dup2(9, 1) and os.close(9))


def inherited_log():
    _in_turns(9, lambda: None)


def background():
    (results, into), (orders, give) = os.pipe(), os.pipe()

    def work():
        if not os.fork():
            os.write(into, os.read(orders, 9).upper())
        os._exit(7)

    pid = child(work)
    os.close(into)
    say(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    time.sleep(1.5)  # the home looks for deputies once a second
    os.write(give, b"later")
    say(os.read(results, 9), os.read(results, 9))


def looks():
    def stat():
        return Path(f"/proc/{pid}/stat").read_text().split()

    def before():
        ctypes.CDLL(None).prctl(15, b"solver")
        return os.urandom(40 << 20)

    def work(_):
        while not os.path.exists("seen"):
            sum(range(100000))

    pid = child(work, before)
    found = subprocess.run(["pgrep", "-x", "solver", "-P", str(os.getpid())], capture_output=True, check=False).stdout
    say(found.split() == [b"%d" % pid], Path(f"/proc/{pid}/comm").read_text().strip(), int(stat()[23]) > 10000)
    say(Path(f"/proc/{pid}/cmdline").read_bytes() == Path("/proc/self/cmdline").read_bytes())
    ticks = int(stat()[13])
    until(lambda: int(stat()[13]) > ticks + 10)
    Path("seen").touch()
    until(lambda: stat()[2] == "Z")
    say(stat()[1], os.waitpid(pid, 0)[1])


def debugger():
    def work():
        if not (pid := os.fork()):
            say(ctypes.CDLL(None).ptrace(0, 0, 0, 0), os.getppid() > 1)
            os.kill(os.getpid(), signal.SIGUSR1)
            os._exit(5)
        say(os.WSTOPSIG(os.waitpid(pid, 0)[1]), ctypes.CDLL(None).ptrace(7, pid, 0, 0), os.waitpid(pid, 0)[1] >> 8)

    os.waitpid(child(work), 0)


def temporary_files():
    def work(first):
        for fd, path in first, tempfile.mkstemp(dir="/tmp"):
            os.write(fd, b"sorted")
            os.close(fd)
            say(Path(path).read_text())
            os.unlink(path)

    os.waitpid(child(work, lambda: tempfile.mkstemp(dir="/tmp")), 0)


def maps_temporary_file():
    def work(made):
        os.write(made[0], b"abc")
        mmap.mmap(made[0], 0)[1] = ord("B")
        os.write(made[0], b"d")
        say(Path(made[1]).read_text())
        os.unlink(made[1])

    os.waitpid(child(work, lambda: tempfile.mkstemp(dir="/tmp")), 0)


def maps_deleted_file():
    def work():
        fd, path = tempfile.mkstemp(dir="/tmp")
        os.write(fd, b"abc")
        os.unlink(path)
        say(mmap.mmap(fd, 0)[:])

    os.waitpid(child(work), 0)


def _served(family, kind, address):
    def work():
        wait("address")
        port = os.readlink("address.link")
        with socket.socket(family, kind) as sock:
            to = address if family == socket.AF_UNIX else (address[0], int(port))
            sock.sendto(b"hello", to) if kind == socket.SOCK_DGRAM else (sock.connect(to), sock.send(b"hello"))

    pid = child(work)
    with socket.socket(family, kind) as server:
        server.bind(address)
        if kind == socket.SOCK_STREAM:
            server.listen()
        os.symlink(str(server.getsockname()[1]), "address.link")
        Path("address").touch()
        say((server if kind == socket.SOCK_DGRAM else server.accept()[0]).recv(9), os.waitpid(pid, 0)[1])


def connects():
    _served(socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0))


def sends_datagram():
    _served(socket.AF_INET, socket.SOCK_DGRAM, ("127.0.0.1", 0))


def abstract_socket():
    _served(socket.AF_UNIX, socket.SOCK_STREAM, f"\0places-{os.urandom(4).hex()}")


def listens():
    os.waitpid(child(lambda: say(socket.create_server(("127.0.0.1", 0)).close())), 0)


def unknown_call():
    os.waitpid(child(lambda: say(ctypes.CDLL(None).syscall(999))), 0)


globals()[sys.argv[1]]()
