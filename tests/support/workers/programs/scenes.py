"""scenes.py [--plain] SCENE...: a parent and its child do things together, and print what they observe.

The child first computes until it is on another node.  Each scene is a generator for both: it gets `child`, and yields
what it has seen.  A plain run must print the same.
"""

import ctypes
import errno
import fcntl
import mmap
import multiprocessing
import multiprocessing.shared_memory
import os
import select
import shutil
import signal
import socket
import sqlite3
import stat
import subprocess
import sys
import tempfile
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)
context = multiprocessing.get_context("fork")
turns, lock, counted = [context.Semaphore(0) for _ in range(2)], context.Lock(), context.Semaphore(0)
pipes = {name: os.pipe() for name in ("ends", "breaks", "polled", "signals", "large", "forked", "report")}
place = tempfile.mkdtemp(dir="/tmp")
renamed = open(f"{place}/old", "a")  # noqa: SIM115
with open(f"{place}/array", "wb") as file:
    file.write(bytes(range(256)) * 8192)
with open(f"{place}/array", "rb") as file:
    array = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
other = 0


def meet(child):
    turns[child].release()
    turns[not child].acquire()


def end_of(name, reads):
    os.close(pipes[name][reads])
    return pipes[name][not reads]


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def sleeps(pid):
    """Only time tells that a child on another node waits in its call."""
    time.sleep(0.3)


def ends(child):
    fd = end_of("ends", reads=not child)
    if child:
        os.write(fd, b"last")
        os.close(fd)
    else:
        yield os.read(fd, 9), os.read(fd, 9)
    meet(child)


def breaks(child):
    fd = end_of("breaks", reads=not child)
    if not child:
        os.close(fd)
    meet(child)
    if child:
        heard = []
        signal.signal(signal.SIGPIPE, lambda number, _: heard.append(number))
        yield outcome(os.write, fd, b"x"), heard, outcome(os.lseek, fd, 0, 0), os.isatty(fd)


def polled(child):
    fd = end_of("polled", reads=child)
    if child:
        os.set_blocking(fd, False)
        edges = select.epoll()
        edges.register(fd, select.EPOLLIN | select.EPOLLET)
        yield outcome(os.read, fd, 9), select.select([fd], [], [], 0.05)[0], edges.poll(0)
    for word in (b"one", b"two", b""):
        meet(child)
        if child:
            yield [events for _, events in edges.poll(60)], os.read(fd, 9), outcome(os.read, fd, 9)
        else:
            sleeps(other)
            os.write(fd, word) if word else os.close(fd)


def signals(child):
    fd = end_of("signals", reads=child)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    for interrupts, numbers in (
        (True, [signal.SIGUSR1]),
        (False, [signal.SIGUSR1]),
        (True, [signal.SIGSTOP, signal.SIGCONT]),
    ):
        signal.siginterrupt(signal.SIGUSR1, interrupts)
        meet(child)
        if child:
            result = libc.read(fd, ctypes.create_string_buffer(9), 9)
            yield result, result < 0 and errno.errorcode[ctypes.get_errno()]
            continue
        for number in numbers:
            sleeps(other)
            os.kill(other, number)
            time.sleep(1.5 * (number == signal.SIGSTOP))  # a stop is found by asking once a second
        if len(numbers) > 1 or not interrupts:
            sleeps(other)
            os.write(fd, b"late")


def large(child):
    fd, data = end_of("large", reads=not child), bytes(range(251)) * 9000
    if child:
        yield libc.write(fd, data, len(data))
        with open(f"/dev/fd/{fd}", "wb") as again:
            again.write(b"again")
        os.close(fd)
    else:
        with open(fd, "rb") as reader:
            yield reader.read() == data + b"again"


def forked(child):
    fd = end_of("forked", reads=not child)
    if child:
        subprocess.run(["sh", "-c", "echo one; seq 3 | cat"], stdout=fd, check=True)
        if not (pid := os.fork()):
            counted.release()
            os._exit(3)
        yield os.waitpid(pid, 0)[1]
        os.close(fd)
    else:
        with open(fd, "rb") as reader:
            yield reader.read(), counted.acquire(False)


def semaphores(child):
    if not child:
        lock.acquire()
    meet(child)
    if child:
        began = time.monotonic()
        yield lock.acquire(False), lock.acquire(timeout=0.2), time.monotonic() - began >= 0.19  # two clocks
        for _ in range(3):
            counted.release()
        value = ctypes.c_int()
        libc.sem_getvalue(ctypes.c_void_p(counted._semlock.handle), ctypes.byref(value))  # found by dlsym()
        yield counted.get_value(), value.value
    meet(child)
    if not child:
        yield [counted.acquire(False) for _ in range(4)]
        lock.release()


def counter(child):
    def add(take):
        for _ in range(60):
            while not take():
                pass
            with open(f"{place}/counter", "a") as file, open(f"{place}/counter") as reader:
                number = int(reader.read() or 0)
                file.truncate(0)
                file.write(str(number + 1))
            lock.release()

    ways = (lock.acquire, lambda: lock.acquire(False), lambda: lock.acquire(timeout=0.001))
    threads = [threading.Thread(target=add, args=(way,)) for way in ways]
    meet(child)
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    meet(child)
    with open(f"{place}/counter") as file:
        yield file.read()


def listing(top):
    for directory, _, names in sorted(os.walk(top)):
        for path in sorted(f"{directory}/{name}" for name in names):
            about = os.lstat(path)
            attributes = os.listxattr(path, follow_symlinks=False)
            yield path[len(top) :], stat.filemode(about.st_mode), about.st_size, about.st_nlink, attributes


def names(child):
    for maker in (True, False):
        top = f"{place}/tree-{maker}"
        if child == maker:
            os.makedirs(f"{top}/a/b")
            for number in range(300):
                with open(f"{top}/a/b/{number:060}", "w") as file:
                    file.write("x" * (number % 3))
            with open(f"{top}/a/script", "w") as file:
                file.write("#!/bin/sh\necho $1\n")
            os.chmod(f"{top}/a/script", 0o750)
            os.utime(f"{top}/a/script", ns=(1, 1_234_567_890_123))
            outcome(os.setxattr, f"{top}/a/script", "user.colour", b"red")
            os.link(f"{top}/a/script", f"{top}/hard")
            os.symlink("hard", f"{top}/soft")
            os.rename(f"{top}/a", f"{top}/c")
            shutil.copy("/bin/echo", f"{top}/echo")
            yield outcome(os.rmdir, f"{top}/c"), outcome(os.mkdir, top), outcome(os.open, f"{top}/a", os.O_RDONLY)
        meet(child)
        if child != maker:
            yield list(listing(top)), os.stat(f"{top}/soft").st_mtime_ns, os.readlink(f"{top}/soft")
            yield [subprocess.check_output([f"{top}/{name}", "runs"]) for name in ("soft", "echo")]
            shutil.rmtree(top)
        meet(child)
        yield os.path.exists(top), os.statvfs(place).f_namemax


def open_files(child):
    if not child:
        os.rename(f"{place}/old", f"{place}/new")
    meet(child)
    if child:
        print("result", file=renamed, flush=True)
        yield sum(array[::4099])
    meet(child)
    with open(f"{place}/new") as file:
        yield file.read()


def lock_description(file, how):
    command = fcntl.F_OFD_SETLK if how & fcntl.LOCK_NB else fcntl.F_OFD_SETLKW
    fcntl.fcntl(file, command, fcntl.F_WRLCK.to_bytes(32, "little"))


def locks(child):
    for take in (fcntl.flock, fcntl.lockf, lock_description):
        for holder in (True, False):
            with open(f"{place}/lock", "w") as file:
                if child == holder:
                    take(file, fcntl.LOCK_EX)
                meet(child)
                if child != holder:
                    yield outcome(take, file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                meet(child)
                take(file, fcntl.LOCK_EX)  # waits until the holder has closed its file
            meet(child)


def crowd(child):
    """More threads wait for one lock than a deputy has slots, and its holder waits for other things."""
    if child:
        began, done = threading.Semaphore(0), []

        def wait():
            with open(f"{place}/crowd", "a") as file:
                began.release()
                fcntl.flock(file, fcntl.LOCK_EX)
                done.append(True)

        with open(f"{place}/crowd", "a") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            waiters = [threading.Thread(target=wait) for _ in range(400)]
            for one in waiters:
                one.start()
                began.acquire()
            sleeps(os.getpid())
            yield os.fsync(held), counted.acquire(timeout=1.5), len(done)
            meet(child)
        for one in waiters:
            one.join()
        yield len(done)
    else:
        meet(child)
    meet(child)


def closed_meanwhile(child):
    """A close() ends the locks that a process has, but not the one that it waits for."""
    with open(f"{place}/awaited", "a") as file:
        if not child:
            fcntl.lockf(file, fcntl.LOCK_EX)
        meet(child)
        if child:
            waiter = threading.Thread(target=fcntl.lockf, args=(file, fcntl.LOCK_EX))
            waiter.start()
            sleeps(os.getpid())
            open(file.name, "a").close()
        meet(child)
        if child:
            waiter.join()
        else:
            fcntl.lockf(file, fcntl.LOCK_UN)
        meet(child)
        if not child:
            yield outcome(fcntl.lockf, file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        meet(child)
    meet(child)


def database(child):
    with sqlite3.connect(f"{place}/data.db", timeout=60) as base:
        base.execute("create table if not exists numbers (n)")
    for number in range(20):
        with base:
            base.execute("insert into numbers values (?)", (number,))
    meet(child)
    yield (
        base.execute("select count(*), sum(n) from numbers").fetchall(),
        base.execute("pragma integrity_check").fetchall(),
    )
    base.close()


def named_pipe(child, maker=False):
    if child == maker:
        os.mkfifo(f"{place}/pipe")
    meet(child)
    for writer in (True, False):
        with open(f"{place}/pipe", "w" if child == writer else "r") as file:
            yield file.write("through") if child == writer else file.read()
        meet(child)


def rewritten(child):
    """Writes through a mapping leave the file's times alone."""
    if not child:
        with open(f"/dev/shm/{os.path.basename(place)}", "w+b") as file:
            file.truncate(2 << 20)
            memory = mmap.mmap(file.fileno(), 0)
    for value in (1, 2, 3):
        if not child:
            memory[0] = value
        meet(child)
        with open(f"/dev/shm/{os.path.basename(place)}", "rb") as file:
            yield file.read(1)
        meet(child)
    if not child:
        os.unlink(file.name)


def listed_socket(child):
    if not child:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.bind(f"{place}/listed")
    meet(child)
    yield [stat.S_ISSOCK(os.stat(f"{place}/listed").st_mode) for _ in range(20)]


def nameless(child):
    with tempfile.TemporaryFile() as made, open(f"{place}/array", "rb") as file:
        made.write(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
        made.seek(-3, os.SEEK_END)
        yield made.read(), os.fstat(made.fileno()).st_nlink


# -- what the child can do only on its parent's node


def pause(child):
    """Lets the test act."""
    meet(child)
    while child and "--plain" not in sys.argv and outcome(os.unlink, "go"):
        os.write(1, b"away %d\n" % os.getpid())
        time.sleep(0.02)
    meet(child)
    return ()


def memory(child, between=meet):
    name = os.path.basename(place)
    if not child:
        shared = multiprocessing.shared_memory.SharedMemory(name, create=True, size=4096)
    meet(child)
    if child:
        with open(f"/dev/shm/{name}", "r+b") as file:
            view = mmap.mmap(file.fileno(), 0)
    else:
        view = shared.buf
    between(child)
    for turn in range(child, 40, 2):  # with no call between a write and its reader
        while view[0] != turn:
            pass
        view[0] += 1
    meet(child)
    yield view[0]
    view.close() if child else (shared.close(), shared.unlink())
    meet(child)


def held_memory(child):
    return memory(child, between=pause)


def logged_database(child):
    if not child:
        (base := sqlite3.connect(f"{place}/data.db")).execute("pragma journal_mode=wal")
        base.close()
    meet(child)
    return database(child)


def calls_parent(child, listens=False):
    with socket.socket(socket.AF_UNIX) as sock:
        if child == listens:
            sock.bind(f"{place}/socket-{listens}")
            sock.listen()
        meet(child)
        if child == listens:
            with sock.accept()[0] as caller:
                yield caller.recv(9)
        else:
            sock.connect(f"{place}/socket-{listens}")
            sock.sendall(b"hello")


def is_called(child):
    return calls_parent(child, listens=True)


def makes_pipe(child):
    return named_pipe(child, maker=True)


def watches(child, between=None):
    created = 0x100
    with open(libc.inotify_init1(os.O_NONBLOCK), "rb", buffering=0) as events:
        yield libc.inotify_add_watch(events.fileno(), place.encode(), created) if child else 0
        if between:
            yield from between(child)
        meet(child)
        if not child:
            os.mkdir(f"{place}/news")
        meet(child)
        yield b"news" in (events.read(4096) or b"")


def held_watch(child):
    return watches(child, between=pause)


def named_semaphore(child):
    libc.sem_open.restype, name = ctypes.c_void_p, os.path.basename(place).encode()
    semaphore = ctypes.c_void_p(libc.sem_open(name, os.O_CREAT, 0o600, 0))
    meet(child)
    yield libc.sem_post(semaphore) if child else (libc.sem_wait(semaphore), libc.sem_unlink(name))
    libc.sem_close(semaphore)


def tmpfile(child):
    with open(os.open("/dev/shm", os.O_TMPFILE | os.O_WRONLY), "wb") as file:
        yield file.write(b"x"), os.fstat(file.fileno()).st_nlink


def relative(child):
    """Its working directory is one of the server's, and its other thread sleeps in a call."""
    before, sleeper = os.getcwd(), threading.Thread(target=counted.acquire)
    os.chdir(place)
    sleeper.start()
    with open("array", "r+b") as file, mmap.mmap(file.fileno(), 0) as view:
        view[child] = 99
        meet(child)
        yield view[:3], os.getcwd() == place
    counted.release()
    sleeper.join()
    os.chdir(before)


def main(words):
    global other
    other = os.fork()
    report = end_of("report", reads=bool(other))
    if not other:
        os.write(1, b"worker %d\n" % os.getpid())
        while words[0] != "--plain" and not os.path.exists("/run/omview/shared"):
            pass
        while words[0] == "--later" and not os.path.exists("go"):
            os.write(1, b"away %d\n" % os.getpid())
            time.sleep(0.02)
    meet(not other)
    scenes, who = [name for name in words if not name.startswith("--")], "parent" if other else "child"
    seen = "".join(f"{who} {name} {list(globals()[name](not other))}\n" for name in scenes)
    with open(report, "r" if other else "w") as file:
        if not other:
            file.write(seen)
            file.close()
            os._exit(7)
        print(seen + file.read(), end="")
    print("status", os.waitpid(other, 0)[1])
    shutil.rmtree(place)


main(sys.argv[1:])
