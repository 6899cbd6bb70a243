"""State of processes and descriptors that CRIU alone would change: run by test_process_state.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.  Each program sets its
state up, says "up" and waits for a line.  Then it says what it finds, and sets the state up again.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from tests.support.pods.kit import Job, home, in_pods_only

ROUNDS = """
import os, sys
while True:
    steps = scene()
    next(steps)
    print("up", flush=True)
    if not sys.stdin.readline():
        os._exit(0)
    print("found", next(steps), flush=True)
"""
WAYS = ("stay", "roll back", "move", "move twice")


async def go(job: Job, way: str, tcp: str = "", kill_first: bool = False) -> None:
    if way == "roll back":
        await job.undone(tcp)
    for _ in range({"move": 1, "move twice": 2}.get(way, 0)):
        await job.hop(tcp, kill_first)


async def lines(job: Job, start: str, count: int, stream: str = "out") -> list[str]:
    """Wait until it has said so many whole lines that begin like this."""

    def said() -> list[str]:
        whole = job.sink.out(stream).decode(errors="replace").split("\n")[:-1]
        return [line.strip() for line in whole if line.startswith(start)]

    await job.sink.until(lambda: len(said()) >= count or job.sink.ended)
    assert len(said()) >= count, job.sink.got
    return said()


async def same_every_way(program: str, expected: object, *words: str, tty: tuple[int, ...] = (), **how: Any) -> None:
    """The first round has no move, so it shows that `expected` is what Linux does."""
    stream = "tty" if 1 in tty else "out"
    async with home() as here:
        job = await here.start([*words, sys.executable, "-c", program + ROUNDS], tty=tty)
        for count, way in enumerate(WAYS, 1):
            await lines(job, "up", count, stream)
            await go(job, way, **how)
            job.type(b"\n")
            found = (await lines(job, "found", count, stream))[-1]
            assert found == f"found {expected}", f"{way}:\n{found}\nfound {expected}"


TERMINAL_FILES = """
import fcntl, os, termios
def scene():
    files = [os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK), os.open("/dev/tty", os.O_WRONLY)]
    files += [os.open(os.ttyname(0), os.O_RDWR | os.O_NONBLOCK), os.dup(files[1]), 0]
    loner = os.open("/dev/tty", os.O_RDWR)
    asks, asked = os.pipe()
    if not (child := os.fork()):
        [os.close(fd) for fd in (*files[:4], asked)]
        os.setsid()
        os.read(asks, 1)
        os._exit(termios.tcgetattr(loner) != termios.tcgetattr(0))
    os.close(loner)
    while os.getsid(child) != child:
        os.sched_yield()
    yield
    os.set_blocking(files[3], False)
    flags = [fcntl.fcntl(fd, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_NONBLOCK) for fd in files]
    os.close(asked)
    front = all(os.tcgetpgrp(fd) == os.getpgrp() for fd in files)
    found = flags, os.readlink(f"/proc/self/fd/{files[0]}"), front, os.waitpid(child, 0)[1]
    [os.close(fd) for fd in (*files[:4], asks)]
    yield found
"""
TERMINAL_FILES_FINDS = [2048, 2049, 2050, 2049, 2], "/dev/tty", True, 0


HANDLED_TIMER = """
import signal, time
calls = []
signal.signal(signal.SIGALRM, lambda *_: calls.append(1))
signal.setitimer(signal.ITIMER_REAL, 0.005, 0.005)
def scene():
    yield
    calls.clear()
    time.sleep(0.1)
    yield bool(calls), list(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
"""
COMPUTING = """
import select, sys, time
class Input:
    def readline(self, real=sys.stdin):
        until = time.monotonic() + 5  # a part gets a shared input only when it blocks on it
        while time.monotonic() < until and not select.select([0], [], [], 0)[0]:
            sum(range(100000))
        return real.readline()
sys.stdin = Input()
"""
HANDLED_CHILD = """
import signal, time
calls = []
signal.signal(signal.SIGCHLD, lambda *_: calls.append(1))
def scene():
    if not (child := os.fork()):
        signal.pause()
    yield
    calls.clear()
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    time.sleep(0.01)
    yield bool(calls), list(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
"""
ONE_ALARM = """
import signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})
def scene():
    signal.setitimer(signal.ITIMER_REAL, 0.3, 0.3)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.sigtimedwait({signal.SIGALRM}, 0)
    yield list(signal.sigtimedwait({signal.SIGALRM}, 1) or ())
"""
"""An interval timer outlives execve(), so that of the original could ring in its deputy, which forwards signals."""
ORPHANS = """
import ctypes
def takes_orphans():
    ctypes.CDLL(None).prctl(37, ctypes.byref(answer := ctypes.c_int()), 0, 0, 0)
    return answer.value
at_first = takes_orphans()
def scene():
    yield
    yield takes_orphans() == at_first
"""
END_IN_FLIGHT = """
import socket
def scene():
    (near, far), (reader, writer) = socket.socketpair(type=socket.SOCK_DGRAM), os.pipe()
    socket.send_fds(near, [b"x"], [reader])
    os.close(reader)
    yield
    with open(socket.recv_fds(far, 1, 1)[1][0], "rb", buffering=0) as end:
        os.write(writer, b"through")
        os.close(writer)
        found = end.read(9)
    yield found
"""
DELETED_DIRECTORY = """
def scene():
    os.mkdir(scratch := os.environ["PLACE"] + "/scratch")
    os.chdir(scratch)
    os.rmdir(scratch)
    yield
    yield os.stat(".").st_nlink, os.listdir(os.environ["PLACE"])
"""
OPENED_LINKS = """
import os
os.chdir(os.environ["PLACE"])
open("file", "w").close()
links = [os.symlink(to, f"to-{to}") or os.open(f"to-{to}", os.O_PATH | os.O_NOFOLLOW) for to in ("file", "nowhere")]
def scene():
    yield
    yield [os.readlink("", dir_fd=link) for link in links]
"""


def ordinary_place() -> str:
    """A directory outside /tmp and its like, which have rules of their own, if this user has one."""
    return str(Path.home()) if os.access(Path.home(), os.W_OK) else "/var/tmp"


async def terminal_files() -> None:
    await same_every_way(TERMINAL_FILES, TERMINAL_FILES_FINDS, tty=(0, 1, 2))


async def pager() -> None:
    """A reader of /dev/tty whose input is a pipe, and a dash in a terminal that the job made."""
    reader = "echo | { exec 3</dev/tty; echo up; while read word <&3; do echo found $word; done; }"
    for command, tty in ((["sh", "-c", reader], (0, 1, 2)), (["script", "-qec", reader, "/dev/null"], ())):
        stream = "tty" if tty else "out"
        async with home() as here:
            job = await here.start(["env", "SHELL=/bin/sh", *command], tty=tty)
            await lines(job, "up", 1, stream)
            for count, way in enumerate(WAYS[1:], 1):
                await go(job, way)
                job.type(b"%d\n" % count)
                assert (await lines(job, "found", count, stream))[-1] == f"found {count}"


EPOLL = """
import ctypes, os, select, signal, socket, struct
from select import EPOLLET as EDGE, EPOLLIN as IN, EPOLLONESHOT as ONCE, EPOLLOUT as OUT
ALONE = 1 << 28  # EPOLLEXCLUSIVE
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
signals = ctypes.CDLL(None).signalfd(-1, struct.pack("Q120x", 1 << signal.SIGUSR1 - 1), 0)
def scene():
    poller, names, ends = select.epoll(), {}, {}
    def watch(name, events, data=b"x", end=0, make=os.pipe):
        ends[name] = pair = make()
        os.write(pair[1], data)
        poller.register(pair[end], events)
        names[pair[end]] = name
    def fired():
        return sorted(names[fd] for fd, _ in poller.poll(0))
    sockets = lambda: [end.detach() for end in socket.socketpair()]
    for name in ("spent", "spent and empty", "spent and renumbered", "hung up"):
        watch(name, IN | ONCE)
    watch("spent and full", OUT | ONCE, b"", 1)
    watch("spent socket", IN | ONCE | EDGE, make=sockets)
    watch("seen", IN | EDGE)
    watch("seen socket", IN | OUT | EDGE, make=sockets)
    watch("seen alone", IN | EDGE | ALONE)
    watch("seen and new", IN | EDGE)
    fired()
    os.read(ends["spent and empty"][0], 1)
    os.write(ends["spent and full"][1], bytes(65536))
    os.write(ends["seen and new"][1], b"y")
    os.close(ends["hung up"][1])
    watch("armed", IN | ONCE)
    watch("new", IN | EDGE)
    watch("new alone", IN | EDGE | ALONE)
    watch("level", IN)
    watch("twice", IN)
    poller.register(twin := os.dup(ends["twice"][0]), IN)
    poller.register(signals, IN | EDGE)
    names |= {twin: "twin", signals: "signal"}
    os.kill(os.getpid(), signal.SIGUSR1)
    copy = os.dup(old := ends["spent and renumbered"][0])
    os.close(old)
    os.close(ends["twice"][0])
    yield
    for name, end in (("spent", 1), ("spent and empty", 1), ("spent and full", 0), ("spent socket", 1)):
        os.close(ends[name][end])
    found = [fired(), fired(), os.read(ends["spent and empty"][0], 9)]
    os.dup2(copy, old)
    poller.modify(old, IN | ONCE)
    poller.modify(ends["hung up"][0], IN | ONCE)
    os.write(ends["seen"][1], b"z")
    os.dup2(twin, ends["twice"][0])
    poller.unregister(ends["twice"][0])
    found.append(fired())
    poller.close()
    os.closerange(signals + 1, 999)
    yield found
"""
EPOLL_FINDS = [
    ["armed", "level", "new", "new alone", "seen and new", "signal", "twice", "twin"],
    ["level", "twice", "twin"],
    b"",
    ["hung up", "level", "seen", "spent and renumbered", "twin"],
]


async def handlers_of_timers() -> None:
    await same_every_way(HANDLED_TIMER, (True, []))


async def handlers_while_it_computes() -> None:
    await same_every_way(HANDLED_TIMER + COMPUTING, (True, []))


async def handler_for_children() -> None:
    await same_every_way(HANDLED_CHILD, (True, []))


async def alarm_comes_once() -> None:
    await same_every_way(ONE_ALARM, [])


async def orphans_of_its_children() -> None:
    await same_every_way(ORPHANS, True)


async def pipe_end_in_a_socket() -> None:
    await same_every_way(END_IN_FLIGHT, b"through")


async def deleted_working_directory() -> None:
    with tempfile.TemporaryDirectory(dir=ordinary_place()) as place:
        await same_every_way(DELETED_DIRECTORY, (0, []), "env", f"PLACE={place}")


async def opened_links() -> None:
    with tempfile.TemporaryDirectory(dir=ordinary_place()) as place:
        await same_every_way(OPENED_LINKS, ["file", "nowhere"], "env", f"PLACE={place}")


async def epoll() -> None:
    await same_every_way(EPOLL, EPOLL_FINDS)


STOPS = """
import os, signal, threading
from signal import SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU
signal.pthread_sigmask(signal.SIG_BLOCK, {SIGCHLD})
signal.signal(signal.SIGTRAP, signal.SIG_IGN)
def child(*signals, collect=False):
    ready, tell = os.pipe()
    if not (pid := os.fork()):
        os.setpgid(0, 0)
        threading.Thread(target=threading.Event().wait).start()
        os.close(tell)
        threading.Event().wait()
    os.close(tell)
    os.read(ready, 1)
    os.close(ready)
    for number in signals:
        os.kill(pid, number)
        os.waitid(os.P_PID, pid, (os.WCONTINUED if number == SIGCONT else os.WSTOPPED) | os.WNOWAIT)
        signal.sigwait({SIGCHLD})
    if collect:
        os.waitpid(pid, os.WUNTRACED | os.WCONTINUED)
    return pid
def news(pid):
    seen = os.waitid(os.P_PID, pid, os.WSTOPPED | os.WCONTINUED | os.WNOHANG)
    while (state := open(f"/proc/{pid}/stat").read().split()[2]) == "R":  # a tracer has just let go of it
        os.sched_yield()
    return seen and seen.si_status, state == ("t" if os.path.exists("/run/omview/trapped") else "T")
def scene():
    children = [child(SIGTSTP), child(SIGTTIN), child(SIGSTOP), child(SIGTSTP, collect=True)]
    children += [child(SIGSTOP, SIGCONT), child(SIGSTOP, SIGCONT, collect=True)]
    signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTTOU})
    os.kill(os.getpid(), SIGTTOU)
    yield
    os.kill(os.getpid(), signal.SIGTRAP)
    found = [sorted(map(int, signal.sigpending())), *map(news, children)]
    for pid in children[:4]:
        os.kill(pid, SIGCONT)
        found.append(os.WIFCONTINUED(os.waitpid(pid, os.WCONTINUED)[1]))
    for pid in children:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    while signal.sigtimedwait({SIGCHLD, SIGTTOU}, 0):
        pass
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTTOU})
    yield found
"""
STOPS_FINDS = [[22], (20, True), (21, True), (19, True), (None, True), (18, False), (None, False), *[True] * 4]


async def stops() -> None:
    await same_every_way(STOPS, STOPS_FINDS)


STARTS = """
import os, subprocess
def fields(text):
    return text.rpartition(b")")[2].split()
def stat(pid):
    with open(f"/proc/{pid}/stat", "rb") as file:
        return fields(file.read())
def starts():
    boot = [line for line in open("/proc/stat") if line.startswith("btime")]
    return [stat(pid)[19] for pid in ("self", 1, *(child.pid for child in children))], boot
children = []
def scene():
    children.extend(subprocess.Popen(["sleep", "999"]) for _ in range(2))
    before, last = starts(), children[-1]
    unread = open(f"/proc/{last.pid}/stat", "rb", buffering=0)
    yield
    found = [starts() == before or (before, starts()), fields(unread.read())[19] == before[0][-1]]
    last.kill()
    os.waitid(os.P_PID, last.pid, os.WEXITED | os.WNOWAIT)
    found.append(stat(last.pid)[0])
    while fields(os.pread(unread.fileno(), 999, 0))[0] != b"Z":
        os.sched_yield()
    children.pop().wait()
    unread.close()
    yield [*found, os.path.exists(f"/proc/{last.pid}/stat")]
"""


async def start_times() -> None:
    await same_every_way(STARTS, [True, True, b"Z", False], "env", "OMVIEW_START_TIMES=1")


PSUTIL = """
import psutil, subprocess
me = psutil.Process()
def scene():
    started = subprocess.Popen(["sleep", "999"])
    child = psutil.Process(started.pid)
    born = child.create_time()
    yield
    psutil.boot_time()
    found = [me.is_running(), child.is_running(), me.children() == [child], child.parent() == me]
    found.append(psutil.Process(child.pid).create_time() == born)
    child.kill()
    yield [*found, started.wait()]
"""
PSUTIL_FINDS = [True, True, True, True, True, -9]


async def psutil() -> None:
    await same_every_way(PSUTIL, PSUTIL_FINDS)


JAVA = """
public class Parent {
    public static void main(String[] words) throws Exception {
        while (true) {
            Process child = new ProcessBuilder("sleep", "999").start();
            ProcessHandle me = ProcessHandle.current();
            System.out.println("up");
            System.in.read();
            boolean known = me.isAlive() && child.toHandle().isAlive() && me.children().count() == 1;
            System.out.println("found " + known + " " + (known ? child.destroyForcibly().waitFor() : 0));
        }
    }
}
"""


async def java() -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        (source := Path(place, "Parent.java")).write_text(JAVA)
        async with home() as here:
            job = await here.start(["java", "-Xmx64m", "-XX:-UsePerfData", "-XX:TieredStopAtLevel=1", str(source)])
            for count, way in enumerate(WAYS, 1):
                await lines(job, "up", count)
                await go(job, way)
                job.type(b"\n")
                assert (await lines(job, "found", count))[-1] == "found true 137", way


LEASES = """
import fcntl, os, signal
from fcntl import F_RDLCK, F_WRLCK
SIGNALS = {signal.SIGIO, signal.SIGRTMIN}
signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
def leased(name, kind, number, breaker, holders=1):
    open(path := f"{os.environ['PLACE']}/{name}", "w").close()
    files = [os.open(path, os.O_RDWR if kind == F_WRLCK else os.O_RDONLY) for _ in range(holders)]
    for fd in files:
        fcntl.fcntl(fd, fcntl.F_SETSIG, number)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, kind)
    try:
        os.close(os.open(path, breaker | os.O_NONBLOCK))
    except BlockingIOError:
        pass
    return files
def signals():
    return [info.si_signo for info in iter(lambda: signal.sigtimedwait(SIGNALS, 0), None)]
def scene():
    files = leased("shared", F_RDLCK, signal.SIGRTMIN, os.O_WRONLY, 2) + leased("reduced", F_WRLCK, 0, os.O_RDONLY)
    files += leased("whole", F_RDLCK, 0, os.O_RDONLY)
    unnamed = os.open(os.environ["PLACE"], os.O_TMPFILE | os.O_RDWR)
    files.append(os.open(f"/proc/self/fd/{unnamed}", os.O_RDONLY))
    os.close(unnamed)
    fcntl.fcntl(files[-1], fcntl.F_SETLEASE, F_RDLCK)
    signals()
    files += leased("unheard", F_WRLCK, signal.SIGRTMIN, os.O_WRONLY)
    yield
    found = signals(), [fcntl.fcntl(fd, fcntl.F_GETLEASE) for fd in files]
    owned = all(fcntl.fcntl(fd, fcntl.F_GETOWN) == os.getpid() for fd in files)
    [os.close(fd) for fd in files]
    yield *found, owned
"""


async def leases() -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        await same_every_way(LEASES, ([34], [2, 2, 0, 0, 0, 2], True), "env", f"PLACE={place}", kill_first=True)


SHUT_DOWN = """
import os, select, socket
def connection(*closing):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ends = [socket.create_connection(listener.getsockname()), listener.accept()[0]]
    for number, end in enumerate(ends):
        end.send(b"from %d" % number)
    for number in closing:
        ends[number].shutdown(socket.SHUT_WR)
        watcher = select.poll()
        watcher.register(ends[1 - number], select.POLLRDHUP)
        watcher.poll()
    return ends
def tried(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return error.errno
def scene():
    ends = connection(0, 1) + (connection(0) if "HALF" in os.environ else [])
    names = [end.getsockname() for end in ends[1:]]  # on one host, TIME_WAIT still holds the port of the first
    yield
    found = [names == [end.getsockname() for end in ends[1:]]]
    found += [[tried(end.recv, 9, socket.MSG_DONTWAIT) for _ in range(2)] for end in ends]
    found += [tried(end.send, b"!") for end in ends] + [end.recv(9) for end in ends[2:3]]
    [end.close() for end in ends]
    yield found
"""
SHUT_DOWN_FINDS = [True, [b"from 1", b""], [b"from 0", b""], 32, 32]


async def finished_connection() -> None:
    await same_every_way(SHUT_DOWN, SHUT_DOWN_FINDS)


async def half_closed_connection() -> None:
    read = [[b"from 1", b""], [b"from 0", b""], [b"from 1", 11], [b"from 0", b""]]
    expected = [True, *read, 32, 32, 32, 1, b"!"]
    await same_every_way(SHUT_DOWN, expected, "env", "HALF=1", tcp="inner", kill_first=True)


DATAGRAMS = """
import select, socket
def udp(host):
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind((host, 0))
    return sock
def port(sock):
    return sock.getsockname()[1]
def unread(sock):
    while select.select([sock], [], [], 0)[0]:
        data, sender = sock.recvfrom(65536)
        yield data, sender[1]
def scene():
    cases = []
    hosts = ("127.0.0.2", "0.0.0.0", "127.0.0.2"), ("::", "127.0.0.1", "127.0.0.1"), ("::1", "::", "::1")
    for near, far, to in hosts:
        receiver, kept, closed = udp(near), udp(far), udp(far)
        kept.connect((to, port(receiver)))
        sent = [(b"first", kept), (bytes(range(250)) * 240, closed), (b"last", kept)]
        for data, sender in sent:
            sender.sendto(data, (to, port(receiver)))
        cases.append((receiver, [(data, port(sender)) for data, sender in sent], kept))
        closed.close()
    alone = udp("127.0.0.1")
    alone.sendto(b"stop", alone.getsockname())
    cases.append((alone, [(b"stop", port(alone))], alone))
    yield
    yield [alone.recv(9, socket.MSG_PEEK | socket.MSG_DONTWAIT), *(list(unread(one)) == sent for one, sent, _ in cases)]
"""


async def unread_datagrams() -> None:
    await same_every_way(DATAGRAMS, [b"stop", True, True, True, True], kill_first=True)


SOCKET_OPTIONS = """
import socket, struct
LEVELS = {1: 84, 0: 53, 41: 79, 6: 47, 17: 105, 270: 13}  # the first number that Linux 6.16 lacks
UNREAD = {(1, 4), (1, 77), (6, 28), (6, 35)}  # reading these changes something
FIGURES = {(1, 49), (1, 55), (1, 56), (1, 57), (0, 9), (0, 14), (41, 6), (41, 24), (6, 11), (6, 12), (6, 24), (6, 26)}
REFUSED = {(1, 60), (17, 1)}
OF_DEVICES = {(1, 25), (1, 62), (0, 50), (41, 17), (41, 76)}
OF_ANOTHER_KIND = {(41, 1), (41, 26), (17, 100), (6, 19), (6, 20), (6, 21), (6, 29), (6, 31), (6, 42)}
OF_THE_CONNECTION = {(6, 2), (6, 10), (6, 30), (6, 34), (0, 33), (41, 18)}
def options(sock):
    found, left_out = {}, UNREAD | FIGURES | REFUSED | OF_DEVICES | OF_ANOTHER_KIND
    if sock.type == socket.SOCK_STREAM and not sock.getsockopt(1, socket.SO_ACCEPTCONN):
        left_out |= OF_THE_CONNECTION
    if sock.family == socket.AF_NETLINK:
        left_out |= {(1, 2), (1, 15)}
    for option in sorted({(level, number) for level, end in LEVELS.items() for number in range(end)} - left_out):
        try:
            found[option] = sock.getsockopt(*option, 64)
        except OSError:
            pass
    return found
def change(sock, option, old):
    numbers = {4: [struct.pack("i", one) for one in (1100, 16, 3, 1, 0)], 8: [struct.pack("ii", 1, 0)]}
    for new in [b"reno"] if option == (6, 13) else numbers.get(len(old), []):
        try:
            sock.setsockopt(*option, new)
        except OSError:
            continue
        if sock.getsockopt(*option, 64) != old:
            return True
    return False
def scene():
    sockets = [*socket.socketpair(), *socket.socketpair(type=socket.SOCK_DGRAM), socket.socket(16, socket.SOCK_RAW)]
    for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
        listener = socket.create_server((host, 0), family=family)
        sockets += [listener, socket.create_connection(listener.getsockname()[:2]), listener.accept()[0]]
        sockets += [socket.socket(family), socket.socket(family, socket.SOCK_DGRAM)]
    changed = {option for sock in sockets for option, old in options(sock).items() if change(sock, option, old)}
    before = list(map(options, sockets))
    yield
    pairs = zip(before, map(options, sockets))
    lost = [(at, option) for at, (old, new) in enumerate(pairs) for option in old if old[option] != new.get(option)]
    [sock.close() for sock in sockets]
    yield len(changed) > 80, lost
"""


async def socket_options() -> None:
    """The program tries each number in turn, so it does not depend on omview's list of options."""
    await same_every_way(SOCKET_OPTIONS, (True, []), tcp="inner", kill_first=True)


PEEK_OFFSETS = """
import socket
def scene():
    listener = socket.create_server(("127.0.0.1", 0))
    pairs = [socket.socketpair(), (socket.create_connection(listener.getsockname()), listener.accept()[0])]
    listener.close()
    for sender, receiver in pairs:
        sender.send(b"abcdef")
        try:
            receiver.setsockopt(1, 42, 0)
            receiver.recv(2, socket.MSG_PEEK)
        except OSError:  # TCP before Linux 6.9
            pairs[1] = None
    yield
    found = {(one.recv(2, socket.MSG_PEEK), one.recv(9)) for _, one in filter(None, pairs)}
    yield found
"""


async def peek_offsets() -> None:
    await same_every_way(PEEK_OFFSETS, {(b"cd", b"abcdef")}, tcp="inner", kill_first=True)


STRICT_MODE = """
import ctypes, os, time
libc = ctypes.CDLL(None)
def scene():
    (hears, tells), (listens, says), room = os.pipe(), os.pipe(), ctypes.create_string_buffer(1)
    if not (child := os.fork()):
        prctl, read, write = libc.prctl, libc.read, libc.write
        prctl(22, 1, 0, 0, 0), write(says, room, 1), read(hears, room, 1), write(says, b"!", 1)
        os.getppid()
    os.close(says), os.read(listens, 1)
    yield
    os.write(tells, b"?")
    yield os.read(listens, 1), os.waitpid(child, 0)[1]
"""


async def strict_mode() -> None:
    """Any call but read() and write() kills the child: its own last one must, and none of omview's may."""
    await same_every_way(STRICT_MODE, (b"!", 9))


KILLED_CHILDREN = """
import ctypes, os
def child(dumpable, number):
    if not (pid := os.fork()):
        ctypes.CDLL(None).prctl(4, dumpable, 0, 0, 0)
        os.kill(os.getpid(), number) if number else os._exit(7)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    return pid
def scene():
    children = [child(1, 15), child(1, 9), child(0, 10), child(0, 0)]
    yield
    yield [os.waitpid(pid, 0)[1] for pid in children]
"""


async def killed_children() -> None:
    """/proc may hide the status of an undumpable child, and CRIU restores each killed one as undumpable."""
    await same_every_way(KILLED_CHILDREN, [15, 9, 10, 7 << 8])


ABANDONED = """
import os, socket, tempfile
def scene():
    accepted = []
    with tempfile.TemporaryDirectory() as place:
        for kind in (socket.SOCK_STREAM, socket.SOCK_SEQPACKET):
            with socket.socket(socket.AF_UNIX, kind) as listener, socket.socket(socket.AF_UNIX, kind) as caller:
                listener.bind(f"{place}/{kind}"), listener.listen(), caller.connect(f"{place}/{kind}")
                accepted.append(listener.accept()[0])
                caller.send(b"last words")
    yield
    yield [(one.recv(99), one.recv(99)) for one in accepted]
"""


async def abandoned_connection() -> None:
    await same_every_way(ABANDONED, [(b"last words", b"")] * 2)


SHARED_PORT = """
import socket, struct
def scene():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_server(("127.0.0.1", 0)) as second:
        ends = [socket.create_connection(listener.getsockname()), listener.accept()[0]]
        names = [end.getsockname() for end in ends]
        with socket.socket() as other:  # it closes first, so its TIME_WAIT keeps the same port
            other.setsockopt(socket.IPPROTO_IP, 51, struct.pack("HH", names[0][1], names[0][1]))
            other.connect(second.getsockname())
            assert other.getsockname() == names[0]
        second.accept()[0].close()
    ends[0].send(b"before")
    yield
    ends[1].send(b"after")
    found = [names == [end.getsockname() for end in ends], *(end.recv(9) for end in ends)]
    found += [ends[0].getsockopt(socket.IPPROTO_IP, option) for option in (24, 51)]
    [end.close() for end in ends]
    yield found
"""


async def connection_that_shares_its_port() -> None:
    await same_every_way(SHARED_PORT, [True, b"after", b"before", 0, 0], tcp="inner", kill_first=True)


PROCESS_DIRECTORIES = """
import os, subprocess
def scene():
    ended, living = (subprocess.Popen(["sleep", "999"]) for _ in range(2))
    os.chdir(f"/proc/{ended.pid}")
    gone, there = (os.open(f"/proc/{child.pid}", os.O_RDONLY) for child in (ended, living))
    status = os.open("status", os.O_RDONLY)
    inside = subprocess.Popen(["sleep", "999"], cwd=f"/proc/{living.pid}")
    ended.kill()
    ended.wait()
    yield
    found = [os.readlink("/proc/self/cwd") == f"/proc/{ended.pid} (deleted)", os.path.exists(f"/proc/{ended.pid}")]
    found += [os.access("comm", os.R_OK, dir_fd=fd) for fd in (gone, there)]
    found.append(os.readlink(f"/proc/{inside.pid}/cwd") == f"/proc/{living.pid}")
    try:
        os.read(status, 1)
    except ProcessLookupError:
        found.append("ended")
    [os.close(fd) for fd in (gone, there, status)]
    [(child.kill(), child.wait()) for child in (inside, living)]
    yield found
"""


async def process_directories() -> None:
    await same_every_way(PROCESS_DIRECTORIES, [True, False, False, True, True, "ended"])


UNNAMED = """
import mmap, os, select
place = os.environ["PLACE"]
os.mkfifo(f"{place}/pipe")
def events(fd):
    watcher = select.poll()
    watcher.register(fd, select.POLLIN)
    return sum(found for _, found in watcher.poll(0))
def scene():
    file, mapped = (os.open(place, os.O_TMPFILE | os.O_RDWR | os.O_NOFOLLOW, 0o640) for _ in range(2))
    os.pwrite(file, b"behind a hole", 1 << 20)
    os.write(file, b"first")
    os.utime(file, (5, 7))
    again = os.open(f"/proc/self/fd/{file}", os.O_RDONLY)
    os.ftruncate(mapped, 4096)
    memory = mmap.mmap(mapped, 4096)
    memory[0] = 1
    reader = os.open(f"{place}/pipe", os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    yield
    found = [os.fstat(file).st_mtime, events(reader), os.get_blocking(reader)]
    os.write(file, b" second")
    memory[1] = 2
    for fd in (file, mapped):
        os.link(str(fd), f"{place}/named", src_dir_fd=(own := os.open("/proc/self/fd", os.O_RDONLY)))
        with open(f"{place}/named", "rb") as named:
            found.append(named.read().replace(b"\\0", b""))
        os.unlink(f"{place}/named")
        os.close(own)
    with open(f"{place}/pipe", "wb") as writer:
        writer.write(b"late")
    found += [os.read(again, 12), os.read(reader, 9), events(reader)]
    memory.close()
    [os.close(fd) for fd in (file, mapped, again, reader)]
    yield found
"""


async def unnamed_file_and_idle_pipe() -> None:
    expected = [7.0, 0, True, b"first secondbehind a hole", b"\1\2", b"first second", b"late", 16]
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        await same_every_way(UNNAMED, expected, "env", f"PLACE={place}")


DELETED_FILES = """
import os
os.chdir(os.environ["PLACE"])
def scene():
    os.mkdir("build")
    files = [os.open(f"build/{name}", os.O_RDWR | os.O_CREAT) for name in "ab"]
    os.write(files[0], b"content")
    os.setxattr(files[0], "user.origin", b"here")
    os.fchmod(files[0], 0o400)
    [os.unlink(f"build/{name}") for name in "ab"]
    os.rmdir("build")
    open("build", "w").close()
    yield
    found = [{name: os.getxattr(fd, name) for name in os.listxattr(fd)} for fd in files]
    found += [os.fstat(files[0]).st_mode & 0o777, os.pread(files[0], 9, 0), os.listdir()]
    [os.close(fd) for fd in files]
    os.unlink("build")
    yield found
"""


async def deleted_files() -> None:
    expected = [{"user.origin": b"here"}, {}, 0o400, b"content", ["build"]]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:  # tmpfs has such attributes only from Linux 6.6 on
        await same_every_way(DELETED_FILES, expected, "env", f"PLACE={place}")


CLOSED_LISTENER = """
import os, socket
os.chdir(os.environ["PLACE"])
def scene():
    with socket.create_server(os.path.abspath("socket"), family=socket.AF_UNIX) as listener:
        near = socket.socket(socket.AF_UNIX)
        near.connect("socket")
        far = listener.accept()[0]
    near.send(b"sent")
    yield
    found = [far.recv(9), os.listdir()]
    near.close(), far.close(), os.unlink("socket")
    yield found
"""


async def closed_listener() -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        await same_every_way(CLOSED_LISTENER, [b"sent", ["socket"]], "env", f"PLACE={place}")


RUNNING_OUT = """
import ctypes, os, signal, struct
libc = ctypes.CDLL(None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM, signal.SIGRTMIN])
def alarm_in(seconds):
    if not (pid := os.fork()):
        signal.setitimer(signal.ITIMER_REAL, seconds)
        signal.sigwait([signal.SIGALRM])
        os.read(reader, 1)
        os._exit(signal.SIGALRM in signal.sigpending())
    return pid
def scene():
    global reader
    reader, writer = os.pipe()
    children = [alarm_in(0.03 * number) for number in range(1, 11)]
    timers = [ctypes.c_void_p() for _ in range(200)]
    for number, timer in enumerate(timers, 1):
        assert not libc.timer_create(1, struct.pack("qii48x", number, signal.SIGRTMIN, 0), ctypes.byref(timer))
        libc.timer_settime(timer, 0, struct.pack("4q", 0, 0, 0, number * 2_000_000), None)
    yield
    for timer in timers:
        signal.sigwait([signal.SIGRTMIN])
    os.write(writer, bytes(len(children)))
    twice = [os.waitpid(pid, 0)[1] for pid in children] + list(signal.sigpending())
    [libc.timer_delete(timer) for timer in timers], os.close(reader), os.close(writer)
    yield any(twice)
"""


async def timers_that_run_out() -> None:
    """Some run out between CRIU's look at the pending signals and its look at the timers; each must signal once."""
    await same_every_way(RUNNING_OUT, False)


ENDED_WAITS = """
import ctypes, os, select, signal, threading, time
libc = ctypes.CDLL(None)
def ring(*_):
    raise TimeoutError
def compute():
    while True:
        pass
def beside_a_thread():
    threading.Thread(target=time.sleep, args=(999,), daemon=True).start()
    lock = threading.Lock()
    lock.acquire(), lock.acquire()
def restarted():
    signal.signal(signal.SIGALRM, lambda *_: None), signal.siginterrupt(signal.SIGALRM, False)
    os._exit(libc.read(reader, ctypes.create_string_buffer(1), 1) != 1)
WAITS = [signal.pause, lambda: select.select([], [], []), lambda: os.read(os.pipe()[0], 1), lambda: time.sleep(999)]
WAITS += [lambda: select.poll().poll(), lambda: select.epoll().poll(), beside_a_thread, restarted]
def child(wait, seconds):
    if not (pid := os.fork()):
        try:
            signal.signal(signal.SIGALRM, ring), signal.setitimer(signal.ITIMER_REAL, seconds)
            wait()
        except TimeoutError:
            os._exit(0)
    return pid
def has(pid, states):
    return open(f"/proc/{pid}/stat").read().split()[2] in states
def scene():
    global reader
    reader, writer = os.pipe()
    children = [child(wait, seconds) for seconds in (0.4, 0.2) for wait in WAITS]
    while not all(has(pid, "SZ") for pid in children):
        time.sleep(0.001)
    children.append(child(compute, 0.1))
    yield
    until = time.monotonic() + 10
    while sum(not has(pid, "Z") for pid in children) > 2 and time.monotonic() < until:
        time.sleep(0.01)
    os.write(writer, bytes(2))
    while not all(has(pid, "Z") for pid in children) and time.monotonic() < until:
        time.sleep(0.01)
    [os.kill(pid, 9) for pid in children], os.close(reader), os.close(writer)
    yield [number for number, pid in enumerate(children) if os.waitpid(pid, 0)[1]]
"""


async def signals_that_end_waits() -> None:
    """The alarms come while the job is frozen.  Each ends its wait, but not the read() whose handler has SA_RESTART."""
    await same_every_way(ENDED_WAITS, [])


@in_pods_only
async def restored_twice() -> None:
    """A restore rewrites some images, and they must still serve for another."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        for program in (UNNAMED, PROCESS_DIRECTORIES):
            async with home() as here:
                job = await here.start(["env", f"PLACE={place}", sys.executable, "-c", program + ROUNDS])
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
