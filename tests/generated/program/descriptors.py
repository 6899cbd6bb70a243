"""Operations on descriptors.  They have the numbers in `FDS`; a new one replaces what had its number."""

import ctypes
import fcntl
import os
import select
import socket
import stat
import struct
import termios
from contextlib import contextmanager

from tests.generated.program.paths import PLACE, attributes, located, roots
from tests.generated.program.table import (
    AFTER_FORK,
    DATA,
    LAST_LOOKS,
    LOOKS,
    PAGE,
    Makes,
    Uses,
    attempt,
    call,
    digest,
    member,
    operation,
    pattern,
    text_of,
)

MFD_ALLOW_SEALING, F_ADD_SEALS = 2, 1033  # conda's Python lacks the names
FDS = range(10, 18)
INHERITED = 3
ACCESS = {"r": os.O_RDONLY, "w": os.O_WRONLY, "rw": os.O_RDWR, "append": os.O_WRONLY | os.O_APPEND}
SOCKETS = {"stream": socket.SOCK_STREAM, "datagram": socket.SOCK_DGRAM, "packet": socket.SOCK_SEQPACKET}
EVENTS = {"in": select.EPOLLIN, "out": select.EPOLLOUT, "both": select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP}
TRIGGERS = {"level": 0, "edge": select.EPOLLET, "once": select.EPOLLONESHOT}
LOCKS = {"read": fcntl.F_RDLCK, "write": fcntl.F_WRLCK, "unlock": fcntl.F_UNLCK}
OPTIONS = {"passcred": socket.SO_PASSCRED, "keepalive": socket.SO_KEEPALIVE, "reuseaddr": socket.SO_REUSEADDR}
STATUS_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK
SIZES = (0, 100, PAGE, 3 * PAGE, 5 * PAGE + 7, 5 * PAGE + 7)
STREAMS = "pipes sockets epoll"
ANY, FILE, SOCKET = Uses("fd"), Uses("fd", "file"), Uses("fd", "socket")
READABLE = Uses("fd", "file reader socket listener event timer signals")


def place(made, fd):
    os.dup2(made, fd, inheritable=False)
    os.close(made)


@contextmanager
def as_socket(fd):
    found = socket.socket(fileno=fd)
    try:
        yield found
    finally:
        found.detach()


def ready(fd):
    poll = select.poll()
    poll.register(fd, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return sum(events for _, events in poll.poll(0))


def kind_of(fd):
    mode = os.fstat(fd).st_mode
    name = os.readlink(f"/proc/self/fd/{fd}")
    if stat.S_ISREG(mode) and attempt(os.lseek, fd, 0, os.SEEK_CUR) == "ESPIPE":
        return "p"  # of a worker; see docs/reference/behaviour/workers.md
    return name.partition(":")[2].strip("[]") if name.startswith("anon_inode:") else stat.filemode(mode)[0]


def open_path(fd, path, flags):
    made = os.open(located(path), flags | os.O_NONBLOCK, 0o666)  # neither a lease nor a named pipe may hold it up
    os.set_blocking(made, True)
    place(made, fd)


@operation(
    "files mappings locks leases", Makes("fd", "file"), Makes("path"), ("rw", "rw", *ACCESS), SIZES, DATA,
    weight=4, traits="disk holds",
)  # fmt: skip
def create(fd, path, access, size, data):
    open_path(fd, path, ACCESS[access] | os.O_CREAT)
    if access != "r" and kind_of(fd) == "-":
        os.write(fd, pattern(data, size))


@operation("files locks leases pipes", Makes("fd", "file"), Uses("path"), tuple(ACCESS), weight=3, traits="disk holds")
def open_(fd, path, access):
    open_path(fd, path, ACCESS[access])


@operation("inputs leases", Makes("fd", "file"), Uses("path"), weight=5, traits="disk holds")
def open_input(fd, path):
    open_path(fd, path, os.O_RDONLY)


@operation("files mappings", Makes("fd", "file"), ("memfd", "memfd", *PLACE), SIZES, DATA, weight=4)
def nameless(fd, where, size, data):
    if where == "memfd":
        place(call("memfd_create", b"generated", MFD_ALLOW_SEALING), fd)
    else:
        path = located(f"{where}/nameless")
        place(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), fd)
        os.unlink(path)
    os.write(fd, pattern(data, size))


@operation("files mappings", Makes("fd", "file"), FILE, ("r", "rw"), weight=1, traits="disk")
def reopen(fd, old, access):
    if kind_of(old) == "-":
        place(os.open(f"/proc/self/fd/{old}", ACCESS[access] | os.O_NONBLOCK), fd)


@operation("files mappings", FILE, SIZES)
def truncate(fd, size):
    os.ftruncate(fd, size)


@operation("files inputs", FILE, (0, 5, PAGE, 9 * PAGE))
def seek(fd, position):
    return os.lseek(fd, position, os.SEEK_SET) if kind_of(fd) == "-" else None


@operation("files mappings", FILE, (0, 50, PAGE, 2 * PAGE + 9), DATA, weight=3)
def write_at(fd, position, data):
    return os.pwrite(fd, pattern(data, 300), position)


@operation("files", FILE, ("600", "640", "755", "400"), weight=1, traits="disk")
def fchmod(fd, mode):
    if kind_of(fd) == "-":
        os.fchmod(fd, int(str(mode), 8))


@operation("files mappings", FILE, (1, 2, 4, 8, 16), weight=1)
def seal_file(fd, seals):
    fcntl.fcntl(fd, F_ADD_SEALS, seals)


@operation(f"files terminal {STREAMS}", Uses("fd", "file writer socket event tty"), (1, 8, 700), DATA, weight=6)
def write(fd, size, data):
    if kind_of(fd) == "eventfd":
        return os.eventfd_write(fd, data)
    return os.write(fd, pattern(data, size) if kind_of(fd) != "c" else b".") if ready(fd) & select.POLLOUT else "full"


@operation(f"files inputs timers signals {STREAMS}", READABLE, (3, 8, 5000), weight=4, traits="thread")
def read(fd, size):
    if not ready(fd) & (select.POLLIN | select.POLLHUP | select.POLLERR):
        return "empty"
    if kind_of(fd) == "signalfd":
        return struct.unpack_from("Iii", os.read(fd, 128))  # the number and the code; then come PIDs
    return digest(os.read(fd, size))


@operation(f"files mappings locks leases inputs {STREAMS}", ANY, weight=3)
def close(fd):
    os.close(fd)


@operation(f"files locks {STREAMS}", ANY, Makes("fd", "same"), weight=1)
def dup(fd, to):
    os.dup2(fd, to)


@operation("files pipes sockets", Uses("fd", "file reader writer socket"), ("nonblock", "inherit"), (0, 1), weight=1)
def set_flag(fd, flag, on):
    os.set_blocking(fd, not on) if flag == "nonblock" else os.set_inheritable(fd, on)


@operation("pipes epoll", Makes("fd", "reader"), Makes("fd", "writer"), weight=4)
def pipe(reader, writer):
    for made, fd in zip(os.pipe(), (reader, writer), strict=True):
        place(made, fd)


@operation("pipes", Uses("fd", "reader writer"), (4, 64), weight=1)
def pipe_size(fd, pages):
    return fcntl.fcntl(fd, fcntl.F_SETPIPE_SZ, pages * PAGE)


@operation("sockets epoll", Makes("fd", "socket"), Makes("fd", "socket"), tuple(SOCKETS), weight=3)
def socket_pair(one, other, kind):
    for made, fd in zip(socket.socketpair(type=SOCKETS[kind]), (one, other), strict=True):
        place(made.detach(), fd)


@operation("tcp", Makes("fd", "socket"), Makes("fd", "socket"), weight=4)
def tcp_pair(one, other):
    with socket.create_server(("127.0.0.1", 0)) as server:
        ends = socket.create_connection(server.getsockname()), server.accept()[0]
    for made, fd in zip(ends, (one, other), strict=True):
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or time decides when bytes arrive
        place(made.detach(), fd)


@operation("sockets", Makes("fd", "listener"), Makes("path", "socket"), tuple(SOCKETS), traits="disk holds")
def listen(fd, path, kind):
    with socket.socket(socket.AF_UNIX, SOCKETS[kind]) as made:
        made.bind(located(path))
        if kind != "datagram":
            made.listen(8)
        place(made.detach(), fd)


@operation("sockets", Makes("fd", "socket"), Uses("path", "socket"), weight=3, traits="disk holds")
def connect(fd, path):
    for kind in SOCKETS.values():
        with socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK) as made:
            if (error := attempt(made.connect, located(path))) is None:
                made.setblocking(True)
                return place(made.detach(), fd)
        if error != "EPROTOTYPE":
            break
    return error


@operation("sockets", Uses("fd", "listener"), Makes("fd", "socket"), weight=4)
def accept(fd, to):
    return place(call("accept", fd, 0, 0), to) if ready(fd) & select.POLLIN else "nobody"


@operation("sockets", SOCKET, (0, 1, 2))
def shutdown(fd, how):
    call("shutdown", fd, how)


@operation("sockets", SOCKET, tuple(OPTIONS), weight=1)
def socket_option(fd, option):
    with as_socket(fd) as one:
        one.setsockopt(socket.SOL_SOCKET, OPTIONS[option], 1)


@operation("sockets", SOCKET, Uses("fd", "file reader writer event"), weight=1)
def send_descriptor(fd, sent):
    if kind_of(sent) == "s":  # the kernel collects sockets that hold each other at a time of its own
        return None
    with as_socket(fd) as one:
        rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", sent))
        return one.sendmsg([b"fd"], [rights], socket.MSG_DONTWAIT)


@operation("sockets", SOCKET, Makes("fd", "file"), weight=1)
def receive_descriptor(fd, to):
    with as_socket(fd) as one:
        data, notes, _, _ = one.recvmsg(5000, 256, socket.MSG_DONTWAIT)
    for _, kind, note in notes:
        if kind == socket.SCM_RIGHTS:
            place(struct.unpack("i", note)[0], to)
    return [digest(data), len(notes)]


@operation("epoll", Makes("fd", "event"), (0, 3), (0, 0, 0, 0, 0, os.EFD_SEMAPHORE))
def eventfd(fd, value, flags):
    place(os.eventfd(value, flags), fd)


@operation("epoll", Makes("fd", "epoll"), weight=3)
def epoll(fd):
    place(call("epoll_create1", 0), fd)


@operation(
    "epoll", Uses("fd", "epoll"), Uses("fd", "reader writer socket event timer signals"), tuple(EVENTS),
    ("once", *TRIGGERS), weight=8,
)  # fmt: skip
def watch(fd, watched, events, trigger):
    layout = "=IQ" if os.uname().machine == "x86_64" else "IQ"
    event = struct.pack(layout, EVENTS[events] | TRIGGERS[trigger], watched)
    if attempt(call, "epoll_ctl", fd, 1, watched, event) == "EEXIST":
        call("epoll_ctl", fd, 3, watched, event)


@operation("epoll", Uses("fd", "epoll"), ANY, weight=1)
def unwatch(fd, watched):
    call("epoll_ctl", fd, 2, watched, 0)


@operation("epoll", Uses("fd", "epoll"), weight=6, traits="thread")
def events(fd):
    layout = struct.Struct("=IQ" if os.uname().machine == "x86_64" else "IQ")
    found = ctypes.create_string_buffer(32 * layout.size)
    count = call("epoll_wait", fd, found, 32, 0)
    return sorted([data, mask] for mask, data in layout.iter_unpack(found.raw[: count * layout.size]))


@operation("locks", FILE, tuple(LOCKS), weight=3)
def flock(fd, how):
    fcntl.flock(fd, {"read": fcntl.LOCK_SH, "write": fcntl.LOCK_EX, "unlock": fcntl.LOCK_UN}[how] | fcntl.LOCK_NB)


@operation("locks", FILE, ("process", "description"), tuple(LOCKS), (0, 5, 20), (0, 10), weight=6)
def lock_range(fd, owner, how, start, length):
    command = fcntl.F_SETLK if owner == "process" else fcntl.F_OFD_SETLK
    fcntl.fcntl(fd, command, struct.pack("hhqqi4x", LOCKS[how], 0, start, length, 0))


@operation("leases", FILE, ("read", "write", *LOCKS), weight=6)
def lease(fd, how):
    fcntl.fcntl(fd, fcntl.F_SETLEASE, LOCKS[how])


@operation("terminal", Makes("fd", "tty"), ("r", "w", "rw"))
def open_terminal(fd, access):
    place(os.open("/dev/tty", ACCESS[access]), fd)


@operation("terminal", Uses("fd", "tty"), (0, 1), traits="family")
def echo(fd, on):
    if not os.isatty(fd):
        return None
    modes = termios.tcgetattr(fd)
    before, modes[3] = modes[3] & termios.ECHO, modes[3] & ~termios.ECHO | on * termios.ECHO
    termios.tcsetattr(fd, termios.TCSANOW, modes)
    return before


@operation("start", DATA, traits="disk")
def write_inherited(data):
    """Write to the descriptor that the caller's `3>file` gives."""
    return roots["inherited"] and os.write(INHERITED, pattern(data, 20))


def _about(fd, kind):
    yield "kind", kind
    yield "flags", [fcntl.fcntl(fd, fcntl.F_GETFL) & STATUS_FLAGS, os.get_inheritable(fd)]
    if kind != "eventpoll":  # `events` shows that
        yield "ready", ready(fd)
    lines = [line.split() for line in text_of(f"/proc/self/fdinfo/{fd}").splitlines()]
    yield "locks", sorted(words[2:5] + words[-2:] for words in lines if words[0] == "lock:")
    if kind == "-":
        yield "position", os.lseek(fd, 0, os.SEEK_CUR)
        yield "size", os.fstat(fd).st_size
        yield "content", attempt(lambda: digest(os.pread(fd, 1 << 20, 0)))
        yield "mode", oct(stat.S_IMODE(os.fstat(fd).st_mode))
        yield "attributes", attempt(attributes, fd)
    elif kind == "p":
        yield "capacity", attempt(fcntl.fcntl, fd, fcntl.F_GETPIPE_SZ)
    elif kind == "s":
        with as_socket(fd) as one:
            yield "options", [one.type, *(attempt(one.getsockopt, socket.SOL_SOCKET, n) for n in OPTIONS.values())]


def _open_ones():
    return [(fd, kind_of(fd)) for fd in FDS if attempt(os.get_inheritable, fd) != "EBADF"]


@member(LOOKS)
def _descriptors():
    for fd, kind in _open_ones():
        yield from ((f"fd {fd} {key}", value) for key, value in _about(fd, kind))


@member(LAST_LOOKS)
def _use_up():
    for fd, kind in _open_ones():
        if kind == "eventpoll":
            yield f"fd {fd} events", events(fd)
    for fd, kind in _open_ones():
        if kind in ("p", "s", "eventfd", "timerfd", "signalfd"):
            yield f"fd {fd} unread", [attempt(read, fd, 5000) for _ in range(4)]
        elif kind == "-":  # shows in other descriptors and in mappings what is shared with it
            yield f"fd {fd} write", [attempt(write_at, fd, page * PAGE + 2000, fd) for page in range(3)]
            os.lseek(fd, fd, os.SEEK_CUR)


@member(AFTER_FORK)
def _forked(how):
    if how != "inheriting":
        os.closerange(FDS.start, FDS.stop)
        if roots["inherited"]:
            os.close(INHERITED)
            roots["inherited"] = False
