"""The kinds of programs: what each does, what it must print after its moves, and what stands in its way.

Every program says "up" when its state is made, waits for a line on standard input while it is moved to the other
engine and back, then looks at its state and says what it found. A kind that cannot move is refused beforehand, with
the code given here, and must go on unharmed.
"""

from __future__ import annotations

import msgspec

from omcore.types import replace

YES = ""
IMPOSSIBLE = "-"
"""The kernel does not let that user make such a program at all: there is nothing to move."""


class Kind(msgspec.Struct, frozen=True):
    """One kind; `root` and `user`: YES, or the code of the check that refuses it, or IMPOSSIBLE."""

    name: str
    about: str
    command: tuple[str, ...]
    out: str
    status: int = 0
    root: str = YES
    user: str = YES
    loss: str = ""  # code of a loss that is said beforehand
    once: str = ""  # it moves once; what refuses it the second time
    net: str = "host"
    weak_root: str = ""  # refuses it where root lacks CAP_SYS_RESOURCE
    packages: tuple[str, ...] = ()  # of Debian; not empty: heavy
    seconds: float = 60.0


BEGIN = """
import ctypes, os, select, signal, socket, struct, sys, threading, time
libc = ctypes.CDLL(None, use_errno=True)
def up():
    print("up", flush=True)
    sys.stdin.readline()
"""


def python(name: str, about: str, code: str, out: str, **more: object) -> Kind:
    """A kind whose program is Python's standard library alone; {python}, {place}, {server} are filled in."""
    kind = Kind(name, about, ("{python}", "-c", BEGIN + code), out)
    return replace(kind, **more)  # type: ignore[arg-type]


def shell(name: str, about: str, code: str, out: str, **more: object) -> Kind:
    """A kind whose program is a bash script."""
    return replace(Kind(name, about, ("bash", "-c", code), out), **more)  # type: ignore[arg-type]


PROGRAMS = (
    python(
        "python",
        "Python, one thread, at work",
        """
import hashlib
print("up", flush=True)
chain, count = b"", 0
while not select.select([0], [], [], 0)[0]:
    time.sleep(0.002)  # the machine has other tests
    for _ in range(1000):
        chain, count = hashlib.sha256(chain).digest(), count + 1
again = b""
for _ in range(count):
    again = hashlib.sha256(again).digest()
print("same" if again == chain else "differs")
sys.exit(3)
""",
        "same\n",
        status=3,
    ),
    python(
        "python-threads",
        "Python, 8 threads with a queue and conditions",
        """
import queue
work, done, lock, go = queue.Queue(4), [], threading.Lock(), threading.Event()
def worker():
    while (n := work.get()) is not None:
        with lock:
            done.append(n * n)
def maker():
    n = 0
    while not go.is_set() or n < 1000:
        work.put(n); n += 1
    for _ in range(8): work.put(None)
    total.append(n)
total = []
threads = [threading.Thread(target=worker) for _ in range(8)] + [threading.Thread(target=maker)]
[t.start() for t in threads]
up(); go.set(); [t.join() for t in threads]
print(sorted(done) == [n * n for n in range(total[0])])
""",
        "True\n",
    ),
    python(
        "python-processes",
        "Python's multiprocessing: pool, semaphores, shared memory",
        """
import multiprocessing as mp
from multiprocessing import shared_memory
mp.set_start_method("fork")
memory = shared_memory.SharedMemory(create=True, size=4096)
lock, total, go = mp.Lock(), mp.Value("i", 0), mp.Event()
def worker(k):
    go.wait()
    for _ in range(100):
        with lock:
            total.value += 1
    memory.buf[k] = k
workers = [mp.Process(target=worker, args=(k,)) for k in range(1, 4)]
[w.start() for w in workers]
up(); go.set(); [w.join() for w in workers]
print(total.value, bytes(memory.buf[:4]).hex(), [w.exitcode for w in workers])
memory.close(); memory.unlink()
""",
        "300 00010203 [0, 0, 0]\n",
    ),
    shell(
        "bash-pipeline",
        "bash with a pipeline of five processes",
        "echo up; { seq 20000; read go; } | while read x; do echo $((x * 2)); done"
        " | awk '{ s += $1 } END { print s }' | sed s/^/sum=/; exit 4",
        "sum=400020000\n",
        status=4,
    ),
    shell(
        "shell-starts",
        "a shell that starts a program again and again",
        "echo up; until read -t 0 go; do sleep 0.1 || exit 1; done; echo well",
        "well\n",
    ),
    shell(
        "fork-storm",
        "a shell that starts short programs without a pause",
        "echo up; n=0; until read -t 0 go; do /bin/true; (exit 3); [ $? = 3 ] || exit 1; n=$((n + 1)); done;"
        " [ $n -gt 3 ] && echo went on; exit 5",
        "went on\n",
        status=5,
    ),
    shell(
        "shell-background",
        "bash with background jobs, one of them in a session of its own",
        "setsid sleep 1000 & a=$!; sleep 1000 & b=$!; echo up; read go; kill -0 $a $b && echo both; kill $a $b; wait;"
        " exit 2",
        "both\n",
        status=2,
    ),
    Kind(
        "perl",
        "Perl with closures and a pipe to a child",
        (
            "perl",
            "-e",
            "$| = 1; my %h = map { $_ => $_ ** 2 } 1 .. 1000; my $f = sub { $h{$_[0]} };"
            'open(my $c, "|-", "cat") or die;'
            'print "up\\n"; <STDIN>; print $c $f->(12), "\\n"; close $c; exit 6',
        ),
        "144\n",
        status=6,
    ),
    python(
        "sqlite",
        "SQLite in the middle of a query, with its locks",
        """
import sqlite3
db = sqlite3.connect("{place}/rows.db", isolation_level=None)
db.execute("create table t (n)"); db.execute("begin immediate")
for n in range(3000):
    db.execute("insert into t values (?)", (n,))
db.execute("commit")
rows = db.execute("select n from t"); found = rows.fetchmany(1000)
up()
found += rows.fetchall()
print(len(found), sum(n for n, in found), db.execute("pragma integrity_check").fetchone()[0])
""",
        "3000 4498500 ok\n",
    ),
)

MEMORY = (
    python(
        "memory-inside",
        "memory shared between processes of the job",
        """
import mmap
m = mmap.mmap(-1, 8192)
r, w = os.pipe()
child = os.fork()
if child == 0:
    m[0:5] = b"child"; os.read(r, 1)
    os._exit(0 if m[10:16] == b"parent" else 1)
while m[0:5] != b"child": time.sleep(0.001)
up(); m[10:16] = b"parent"; os.write(w, b"x")
print(m[0:5].decode(), os.waitpid(child, 0)[1])
""",
        "child 0\n",
    ),
    python(
        "memory-outside",
        "memory shared with a process outside the job",
        """
import mmap
f = open("{place}/shared", "r+b"); m = mmap.mmap(f.fileno(), 0)
m[0:4] = b"mine"; up(); print(m[0:4].decode())
""",
        "mine\n",
        root="shared_memory",
        user="shared_memory",
    ),
    python(
        "system-v",
        "System V memory, queue and semaphore",
        """
libc.shmat.restype = ctypes.c_void_p
class Message(ctypes.Structure):
    _fields_ = [("kind", ctypes.c_long), ("text", ctypes.c_char * 8)]
memory = libc.shmget(0x1234, 4096, 0o1600); place = libc.shmat(memory, None, 0)
ctypes.memmove(place, b"hello", 6)
queue = libc.msgget(0x1235, 0o1600); assert libc.msgsnd(queue, ctypes.byref(Message(7, b"msg")), 8, 0) == 0
gate = libc.semget(0x1236, 1, 0o1600); libc.semctl(gate, 0, 16, ctypes.c_int(5))
up()
got = Message(); libc.msgrcv(queue, ctypes.byref(got), 8, 0, 0)
print(ctypes.string_at(place).decode(), got.kind, got.text.decode(), libc.semctl(gate, 0, 12))
""",
        "hello 7 msg 5\n",
        user="sysv",
    ),
    python(
        "memfd",
        "a memory file, open and mapped",
        """
import mmap
fd = libc.memfd_create(b"notes", 1); os.write(fd, b"kept " * 1000)
memory = mmap.mmap(fd, 5000)
up(); memory[:5] = b"both "
print(os.pread(fd, 5, 4995).decode(), os.pread(fd, 5, 0).decode(), os.fstat(fd).st_size)
""",
        "kept  both  5000\n",
    ),
)

FILES = (
    python(
        "files",
        "files open for reading, appending and writing in the middle",
        """
base = "{place}/"
open(base + "in", "w").write("abcdef" * 100)
r = open(base + "in", "rb", buffering=0); r.read(7)
a = open(base + "log", "ab", buffering=0); a.write(b"one")
w = open(base + "out", "w+b", buffering=0); w.write(b"12345"); w.seek(2)
up(); a.write(b"two"); w.write(b"X")
print(r.read(3).decode(), open(base + "log").read(), open(base + "out").read())
""",
        "bcd onetwo 12X45\n",
    ),
    python(
        "replaced-library",
        "a library that was deleted, as by an update, and is in use",
        """
import ctypes, shutil, zlib
shutil.copy(next(line.split()[-1] for line in open("/proc/self/maps") if "/libz.so" in line), "{place}/libz.so")
library = ctypes.CDLL("{place}/libz.so"); library.crc32.restype = ctypes.c_ulong
os.unlink("{place}/libz.so")
up(); print(library.crc32(0, b"hello", 5) == zlib.crc32(b"hello"))
""",
        "True\n",
    ),
    python(
        "deleted-file",
        "a deleted file that is still open",
        """
f = open("{place}/gone", "w+b"); f.write(b"still here" * 1000); f.flush(); os.unlink(f.name)
up(); f.seek(9990); print(f.read().decode(), os.path.exists(f.name))
""",
        "still here False\n",
    ),
    python(
        "deleted-directory",
        "a working directory that was removed",
        """
os.mkdir("{place}/d"); os.chdir("{place}/d"); os.rmdir("{place}/d")
up(); print(os.readlink("/proc/self/cwd").endswith("(deleted)"))
""",
        "True\n",
    ),
    python(
        "locks",
        "locks on files: whole files and parts",
        """
import fcntl
f, g = open("{place}/f", "w"), open("{place}/g", "w")
fcntl.flock(f, fcntl.LOCK_EX); fcntl.lockf(g, fcntl.LOCK_EX, 10, 5)
def free(path, whole):
    if os.fork() == 0:
        with open(path, "r+") as h:
            try:
                now = fcntl.LOCK_EX | fcntl.LOCK_NB
                fcntl.flock(h, now) if whole else fcntl.lockf(h, now, 1, 7)
            except BlockingIOError:
                os._exit(1)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.wait()[1]) == 0
up(); print(free(f.name, True), free(g.name, False))
""",
        "False False\n",
    ),
    python(
        "named-pipe",
        "a named pipe with bytes in it",
        """
os.mkfifo("{place}/fifo"); f = os.open("{place}/fifo", os.O_RDWR); os.write(f, b"inside")
up(); print(os.read(f, 100).decode())
""",
        "inside\n",
    ),
    python(
        "inotify",
        "a watch on a directory",
        """
watch = libc.inotify_init(); libc.inotify_add_watch(watch, b"{place}", 0x100)
up(); open("{place}/new", "w").close()
name = os.read(watch, 4096)[16:].rstrip(b"\\0").decode()
print(name)
""",
        "new\n",
    ),
    shell(
        "tail",
        "tail -f in a pipe",
        "echo one >{place}/log; tail -f {place}/log | { read a; read b; echo $a $b; } & echo up; read go;"
        " echo two >>{place}/log; wait $!",
        "one two\n",
    ),
)

SOCKETS = (
    python(
        "tcp-listener",
        "a TCP server that waits for callers",
        """
s = socket.create_server(("127.0.0.1", 4711)); up()
c = socket.create_connection(("127.0.0.1", 4711)); p, _ = s.accept(); c.sendall(b"call"); print(p.recv(4).decode())
""",
        "call\n",
        loss="tcp_listen",
    ),
    python(
        "tcp-inside",
        "a TCP connection inside the job",
        """
s = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(s.getsockname()); p, _ = s.accept(); s.close()
c.sendall(b"before "); up(); c.sendall(b"after"); c.close()
print(p.makefile().read())
""",
        "before after\n",
    ),
    python(
        "tcp-outside",
        "a TCP connection to a server elsewhere",
        """
host, port = "{server}".rsplit(":", 1)
c = socket.create_connection((host, int(port))); up(); c.sendall(b"on"); print(c.recv(2).decode())
""",
        "on\n",
        root="tcp_established",
        user="tcp_established",
    ),
    python(
        "tcp-multipath",
        "a server on multipath TCP, as those written in Go are",
        """
s = socket.socket(proto=262); s.bind(("127.0.0.1", 0)); s.listen(); up(); print("on")
""",
        "on\n",
        root="multipath",
        user="multipath",
    ),
    python(
        "tcp-multipath-own",
        "the same in a network of its own",
        """
try:
    s = socket.socket(proto=262)
except OSError:
    s = socket.socket()  # as Go does
s.bind(("127.0.0.1", 0)); s.listen(); up(); print("on")
""",
        "on\n",
        net="none",
    ),
    python(
        "udp",
        "UDP sockets",
        """
a, b = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)); a.bind(("127.0.0.1", 0)); b.connect(a.getsockname())
up(); b.send(b"hello"); print(a.recv(10).decode())
""",
        "hello\n",
        loss="datagrams",
    ),
    python(
        "unix-inside",
        "unix sockets inside the job, with bytes on the way",
        """
a, b = socket.socketpair(); a.send(b"pair ")
s = socket.socket(socket.AF_UNIX); s.bind("{place}/s"); s.listen()
c = socket.socket(socket.AF_UNIX); c.connect("{place}/s"); p, _ = s.accept(); c.send(b"stream ")
up(); d = socket.socket(socket.AF_UNIX); d.connect("{place}/s"); q, _ = s.accept(); d.send(b"new")
print(b.recv(10).decode() + p.recv(10).decode() + q.recv(10).decode())
""",
        "pair stream new\n",
    ),
    python(
        "unix-outside",
        "a unix socket to a program outside, as X11 and D-Bus have",
        """
c = socket.socket(socket.AF_UNIX); c.connect("{place}/server"); up(); c.send(b"on"); print(c.recv(2).decode())
""",
        "on\n",
        root="unix_external",
        user="unix_external",
    ),
)

EVENTS = (
    python(
        "epoll-eventfd",
        "epoll over an eventfd and a pipe",
        """
e = select.epoll(); v = os.eventfd(3); r, w = os.pipe(); e.register(v, select.EPOLLIN); e.register(r, select.EPOLLIN)
up(); first = e.poll(1); n = os.eventfd_read(v); os.write(w, b"x"); second = e.poll(1)
print(n, [fd == v for fd, _ in first], [fd == r for fd, _ in second])
""",
        "3 [True] [True]\n",
    ),
    python(
        "timerfd",
        "a timer that runs out after the move",
        """
fd = libc.timerfd_create(1, 0)
began = time.monotonic(); libc.timerfd_settime(fd, 0, struct.pack("4q", 0, 0, 2, 0), None)
up(); count = struct.unpack("Q", os.read(fd, 8))[0]; took = time.monotonic() - began
print(count, took >= 1.9)
""",
        "1 True\n",
    ),
    python(
        "posix-timer",
        "a POSIX timer that sends a signal again and again",
        """
timer = ctypes.c_void_p(); got = []
signal.signal(signal.SIGALRM, lambda *_: got.append(1))
assert libc.timer_create(1, None, ctypes.byref(timer)) == 0
assert libc.timer_settime(timer, 0, struct.pack("4q", 0, 50_000_000, 0, 50_000_000), None) == 0
up(); before = len(got)
while len(got) < before + 3: time.sleep(0.01)
libc.timer_delete(timer); print("ticks")
""",
        "ticks\n",
    ),
    python(
        "aio",
        "asynchronous input and output of the kernel, as MySQL uses it",
        """
context = ctypes.c_ulong(0); assert libc.syscall(206, 8, ctypes.byref(context)) == 0
f = open("{place}/f", "w+b"); data = ctypes.create_string_buffer(b"written"); up()
block = struct.pack("QIIHhIQQqQII", 7, 0, 0, 1, 0, f.fileno(), ctypes.addressof(data), 7, 0, 0, 0, 0)
keep = ctypes.create_string_buffer(block); blocks = (ctypes.c_void_p * 1)(ctypes.addressof(keep))
event = ctypes.create_string_buffer(32)
print(libc.syscall(209, context, 1, blocks), libc.syscall(208, context, 1, 1, event, None), f.read().decode())
""",
        "1 1 written\n",
        user="aio",
    ),
    python(
        "posix-queue",
        "a POSIX message queue",
        """
lib = ctypes.CDLL("librt.so.1", use_errno=True)
queue = lib.mq_open(b"/omview", 0o302, 0o600, None); assert queue >= 0, ctypes.get_errno()
lib.mq_send(queue, b"kept", 4, 0); up(); text = ctypes.create_string_buffer(8192)
lib.mq_receive(queue, text, 8192, None); lib.mq_unlink(b"/omview"); print(text.value.decode())
""",
        "kept\n",
        root="posix_queue",
        user="posix_queue",
    ),
    python(
        "signals",
        "signalfd, blocked and pending signals, an interval timer",
        """
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGUSR2})
mask = (1 << 9) .to_bytes(8, "little"); fd = libc.signalfd(-1, mask, 0)
got = []; signal.signal(signal.SIGALRM, lambda *_: got.append("alarm")); signal.setitimer(signal.ITIMER_REAL, 0.5)
os.kill(os.getpid(), signal.SIGUSR1); os.kill(os.getpid(), signal.SIGUSR2)
up(); number = struct.unpack_from("I", os.read(fd, 128))[0]
while not got: time.sleep(0.01)
print(number == signal.SIGUSR1, signal.SIGUSR2 in signal.sigpending(), *got)
""",
        "True True alarm\n",
    ),
    python(
        "pidfd",
        "a descriptor of a process",
        """
child = os.fork()
if child == 0:
    signal.pause()
fd = libc.syscall(434, child, 0); up(); libc.syscall(424, fd, 9, None, 0); print(os.waitpid(child, 0)[1])
""",
        "9\n",
    ),
)

PROCESSES = (
    python(
        "states",
        "a stopped child, an ended one, a sleeping one",
        """
def child(act):
    pid = os.fork()
    if pid == 0:
        act(); os._exit(4)
    return pid
stopped, ended, asleep = child(lambda: os.kill(os.getpid(), 19)), child(lambda: 0), child(lambda: time.sleep(3))
os.waitpid(stopped, os.WUNTRACED)
while open(f"/proc/{ended}/stat").read().split()[2] != "Z": time.sleep(0.001)
up(); print(open(f"/proc/{stopped}/stat").read().split()[2], os.waitpid(ended, 0)[1] >> 8, end=" ")
os.kill(stopped, 18); print(os.waitpid(stopped, 0)[1] >> 8, os.waitpid(asleep, 0)[1] >> 8)
""",
        "T 4 4 4\n",
    ),
    shell(
        "hundred",
        "a hundred processes",
        "for n in $(seq 99); do sleep 1000 & done; echo up; read go; jobs -r | wc -l; kill $(jobs -p); wait; exit 9",
        "99\n",
        status=9,
        seconds=240.0,
    ),
    python(
        "daemon",
        "a daemon by double fork whose parent stays",
        """
r, w = os.pipe()
if os.fork() == 0:
    os.setsid()
    if os.fork():
        os._exit(0)
    os.close(r); os.write(w, b"%d" % os.getpid()); time.sleep(1000)
os.wait(); pid = int(os.read(r, 10)); up(); os.kill(pid, 0); os.kill(pid, 9); print("alive")
""",
        "alive\n",
    ),
    python(
        "beside",
        "a daemon that left the job's tree",
        """
libc.prctl(36, 0, 0, 0, 0); r, w = os.pipe()
if os.fork() == 0:
    os.setsid()
    if os.fork():
        os._exit(0)
    while os.getppid() != 1: time.sleep(0.001)
    os.close(1); os.close(2); os.write(w, b"x"); time.sleep(1000)
os.wait(); os.read(r, 1); up(); print("on")
""",
        "on\n",
        root="stray",
        user="stray",
    ),
    python(
        "terminal-inside",
        "a terminal of its own with a program in it, as tmux, screen, script and expect have",
        """
import pty
pid, master = pty.fork()
if pid == 0:
    os.execvp("sh", ["sh", "-c", "stty -echo; echo ready; read word; echo got $word; tty | cut -c -9; exit 3"])
def line():
    text = b""
    while not text.endswith(b"\\n"): text += os.read(master, 1)
    return text.decode().strip()
assert line() == "ready"; up(); os.write(master, b"it\\n"); print(line(), line(), os.waitpid(pid, 0)[1] >> 8)
""",
        "got it /dev/pts/ 3\n",
    ),
    python(
        "terminal-dash",
        "the same with dash at its prompt, which opens it by another name",
        """
import pty
pid, master = pty.fork()
if pid == 0:
    os.execvpe("dash", ["dash", "-i"], {"PS1": "ready"})
text = b""
while b"ready" not in text: text += os.read(master, 100)
up(); os.write(master, b"exit 3\\n"); print(os.waitpid(pid, 0)[1] >> 8)
""",
        "3\n",
    ),
    python(
        "terminal-dash-nested",
        "dash started in another shell, in a terminal that the job made",
        """
import pty
pid, master = pty.fork()
if pid == 0:
    os.execvpe("sh", ["sh", "-c", "dash -i; exit $?"], {"PS1": "ready"})
text = b""
while b"ready" not in text: text += os.read(master, 100)
up(); os.write(master, b"exit 3\\n"); print(os.waitpid(pid, 0)[1] >> 8)
""",
        "3\n",
        root="inner_terminal",
        user="inner_terminal",
    ),
    python(
        "terminal-nested",
        "a shell started in another shell, in a terminal that the job made",
        """
import pty
pid, master = pty.fork()
if pid == 0:
    os.execvpe("bash", ["bash", "--norc", "-i"], {**os.environ, "PS1": "outer", "HISTFILE": ""})
def until(word):
    text = b""
    while word not in text: text += os.read(master, 100)
until(b"outer"); os.write(master, b"PS1=inn''er bash --norc -i\\n"); until(b"inner")
up(); os.write(master, b"exit 3\\n"); until(b"outer")
os.write(master, b"exit $?\\n"); print(os.waitpid(pid, 0)[1] >> 8)
""",
        "3\n",
        loss="inner_shell",
    ),
    python(
        "seccomp",
        "a filter on system calls",
        """
rules = struct.pack("HBBI" * 4, 0x20, 0, 0, 0, 0x15, 0, 1, 83, 0x06, 0, 0, 0x50001, 0x06, 0, 0, 0x7FFF0000)
keep = ctypes.create_string_buffer(rules)
class Program(ctypes.Structure):
    _fields_ = [("size", ctypes.c_ushort), ("rules", ctypes.c_void_p)]
libc.prctl(38, 1, 0, 0, 0); assert libc.prctl(22, 2, ctypes.byref(Program(4, ctypes.addressof(keep))), 0, 0) == 0
up(); print(libc.syscall(83, b"{place}/never", 0o700), os.path.exists("{place}/never"))
""",
        "-1 False\n",
        user="seccomp",
    ),
    python(
        "other-user",
        "a program that became another user",
        """
os.setgroups([]); os.setgid(65534); os.setuid(65534); up(); print(os.getuid())
""",
        "65534\n",
        user=IMPOSSIBLE,
        weak_root="weak_root",
    ),
    python(
        "namespaces",
        "namespaces of its own, as containers and sandboxes have",
        """
assert libc.unshare(0x20000 | 0x10000000 * bool(os.getuid())) == 0; up(); print("on")
""",
        "on\n",
        root="namespaces",
        user="namespaces",
    ),
    python(
        "chroot",
        "a root directory of its own",
        """
os.chroot("{place}"); up(); print("on")
""",
        "on\n",
        root="chroot",
        user=IMPOSSIBLE,
    ),
    python(
        "io-uring",
        "io_uring that the program sets up itself",
        """
ring = libc.syscall(425, 4, ctypes.create_string_buffer(120)); assert ring >= 0; up(); print("on")
""",
        "on\n",
        root="io_uring",
        user="io_uring",
    ),
    python(
        "traced",
        "a process under a debugger",
        """
child = os.fork()
if child == 0:
    signal.pause()
assert libc.ptrace(0x4206, child, 0, 0) == 0; up(); os.kill(child, 9); print("on")
""",
        "on\n",
        root="traced",
        user="traced",
    ),
)

HEAVY = (
    Kind(
        "node",
        "Node.js with timers and promises",
        (
            "node",
            "-e",
            "const fs = require('fs/promises'); let n = 0; const t = setInterval(() => n++, 5);"
            "fs.writeFile('{place}/f', 'kept').then(() => console.log('up'));"
            "process.stdin.once('data', async () => { const m = n; await new Promise(r => setTimeout(r, 200));"
            "clearInterval(t); console.log(n > m, await fs.readFile('{place}/f', 'utf8')); process.exit(5); });",
        ),
        "true kept\n",
        status=5,
        packages=("nodejs",),
        seconds=90.0,
    ),
)

GROUPS = {
    "Programs": PROGRAMS,
    "Memory": MEMORY,
    "Files": FILES,
    "Sockets": SOCKETS,
    "Events": EVENTS,
    "Processes": PROCESSES,
    "A larger one": HEAVY,
}
KINDS = {kind.name: kind for kinds in GROUPS.values() for kind in kinds}
LIGHT = tuple(kind for kind in KINDS.values() if not kind.packages)
