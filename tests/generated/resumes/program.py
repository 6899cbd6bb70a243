"""The job: uses files in the ways that real programs do, and waits at gates in between.

A *subject*, such as `work/sub/log`, is a place and a habit.  The names of its files begin with it, so subjects never
meet.  A habit is a generator that does one round of work for each answer.
"""

import fcntl
import itertools
import json
import mmap
import os
import sys
import time
import zlib
from contextlib import suppress

VARIABLE = "GENERATED_PLAN"
"""Not an argument, because omview takes the paths in a command line for the job's files."""
LINES = b"".join(b"line %d\n" % number for number in range(30))
HOLE_BYTES = 8 << 20
HABITS = {}


def habit(function):
    HABITS[function.__name__] = function
    return function


def read(path):
    with open(path, "rb") as file:
        return file.read()


def write(path, data, mode="wb"):
    with open(path, mode) as file:
        return file.write(data)


def digest(data):
    return data.decode() if len(data) < 40 else f"{len(data)} bytes, crc {zlib.crc32(data):08x}"


def listed(stem):
    directory, name = os.path.split(stem)
    found = (one for one in os.listdir(directory) if one.startswith(name) and one.endswith(".dat"))
    return sorted(os.path.join(directory, one) for one in found)


def is_sparse(file):
    return os.stat(file).st_blocks * 512 < HOLE_BYTES / 2


def provide(path):
    """Make an input that the case has not made before the start, as it does outside of /tmp."""
    if not os.path.exists(path):
        write(path, LINES)


@habit
def feed(stem, path):
    provide(path)
    fd = os.open(path, os.O_RDONLY)
    while True:
        yield digest(os.read(fd, 7)), digest(os.pread(fd, 4096, 0))


@habit
def table(stem, path):
    provide(path)
    while True:
        yield digest(read(path))


@habit
def log(stem, path):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    for number in itertools.count():
        yield os.write(fd, b"entry %d\n" % number)


@habit
def record(stem, path):
    write(path, LINES)
    fd = os.open(path, os.O_RDWR)
    while True:
        os.pwrite(fd, b"%08x" % zlib.crc32(os.pread(fd, 4096, 0)), 0)
        yield digest(os.pread(fd, 4096, 0))


@habit
def mapping(stem, path):
    write(path, LINES)
    memory = mmap.mmap(os.open(path, os.O_RDWR), 0)
    while True:
        memory[:8] = b"%08x" % zlib.crc32(memory)
        yield digest(memory[:])


@habit
def sparse(stem, path):
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
    os.ftruncate(fd, HOLE_BYTES)
    for number in itertools.count(1):
        os.pwrite(fd, b"island", number * 70000)
        yield "sparse" if is_sparse(fd) else "filled"


@habit
def holes(stem, path):
    write(path, LINES)
    os.truncate(path, HOLE_BYTES)
    while True:
        yield "sparse" if is_sparse(path) else "filled"


@habit
def notes(stem, path):
    for number in itertools.count():
        yield write(path, b"note %d\n" % number, "ab")


@habit
def counter(stem, path):
    write(path, b"0\n")
    while True:
        write(path, b"%08x\n" % zlib.crc32(before := read(path)))
        yield digest(before)


@habit
def state(stem, path):
    """Replace a file by one that is made from it, as `sed -i` does."""
    write(path, b"0\n")
    while True:
        write(f"{stem}.new", b"%08x\n" % zlib.crc32(before := read(path)))
        os.rename(f"{stem}.new", path)
        yield digest(before)


def work_off(stem, path, finish):
    for number in range(8):
        write(f"{stem}-{number}.dat", b"piece %d\n" % number)
    write(path, b"last piece\n")
    yield "made"
    while left := listed(stem):
        data = read(left[0])
        finish(left[0])
        yield digest(data), len(left)


@habit
def parts(stem, path):
    return work_off(stem, path, os.unlink)


@habit
def queue(stem, path):
    return work_off(stem, path, lambda one: os.rename(one, one.removesuffix(".dat") + ".done"))


@habit
def marks(stem, path):
    """Skip the work for which an empty file says that it is done."""
    write(path, b"")
    for mark in [f"{stem}-{number}.dat" for number in range(30)]:
        yield "skipped" if os.path.exists(mark) else write(mark, b"")


def hold(path, take):
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
    take(fd, fcntl.LOCK_EX)
    while True:
        if not (rival := os.fork()):  # /proc does not show the locks that another node keeps
            try:
                take(os.open(f"/proc/self/fd/{fd}", os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
            finally:
                os._exit(not isinstance(sys.exception(), BlockingIOError))
        yield "lost" if os.waitpid(rival, 0)[1] else "held"


@habit
def flock(stem, path):
    return hold(path, fcntl.flock)


@habit
def lockf(stem, path):
    return hold(path, fcntl.lockf)


@habit
def server(stem, path):
    import socket  # slow to load

    listener = socket.create_server(path, family=socket.AF_UNIX)
    while True:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(path)
            listener.accept()[0].close()
        yield "reached"


@habit
def stdin(stem, path):
    while True:
        yield digest(sys.stdin.buffer.read(50000))


def wait_at(gate):
    """Show on request that the program is here, until the gate opens.  Directories, because they are never open."""
    while not os.path.exists(f"{gate}-open"):
        with suppress(FileNotFoundError):
            os.rmdir(f"{gate}-asked")
        time.sleep(0.03)


def main():
    roots, plan = json.loads(os.environ[VARIABLE])
    running, answers = {}, {}
    for number, subject in enumerate(plan):
        if isinstance(subject, int):
            wait_at(f"{roots['gates']}/{subject}")
            continue
        if subject not in running:
            place, _, rest = subject.partition("/")
            stem = os.path.join(roots.get(place, "."), rest)
            os.makedirs(os.path.dirname(stem), exist_ok=True)
            running[subject] = HABITS[os.path.basename(subject)](stem, f"{stem}.dat")
        try:
            answer = next(running[subject], "over")
        except OSError as error:
            answer = type(error).__name__
        answers.setdefault(subject, []).append(answer)
        print(number, flush=True)
    if "stdin" in running:
        answers["stdin"].append(digest(sys.stdin.buffer.read()))
    write(f"{roots['gates']}/answers", json.dumps(answers).encode())


if __name__ == "__main__":
    main()
