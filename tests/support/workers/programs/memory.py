"""memory.py KIND [START_METHOD]: two workers fill shared memory, and their parent checks it, until `stop` appears.

A file `parent` or `worker` names a function that this process is then to call once.
"""

import ctypes
import fcntl
import mmap
import multiprocessing
import os
import random
import sys
import time
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path

SIZE, SPARE = 300_001, 100  # neither the file nor a worker's half ends with a page
HALF = (SIZE - SPARE) // 2
NOTE = SIZE - SPARE


def make(kind, context):
    if kind == "array":
        return context.RawArray("B", SIZE), -1
    if kind == "named":
        return (memory := SharedMemory(create=True, size=SIZE)), memory._fd
    if kind == "memfd":
        os.ftruncate(fd := ctypes.CDLL(None).memfd_create(b"ours", 1), SIZE)
    return mmap.mmap(fd := fd if kind == "memfd" else -1, SIZE), fd


def begin(*given):
    global memory, fd, count, barrier
    memory, fd, count, barrier = given


def view():
    return memoryview(getattr(memory, "buf", memory)).cast("B")


def pattern(number, half):
    """With runs of zeros where the round before had none."""
    return random.Random(f"{number} {half}").randbytes(HALF * (number % 4) // 3).ljust(HALF, b"\0")


def task(number, half):
    barrier.wait()
    assert view()[half * HALF :][:HALF] == pattern(number - 1, half)
    view()[half * HALF :][:HALF] = pattern(number, half)
    with count.get_lock():
        count.value += 1
    barrier.wait()
    assert view()[(1 - half) * HALF :][:HALF] == pattern(number, 1 - half)
    time.sleep(0.3 * (1 + os.getloadavg()[0] / 4))  # or they would be gathered
    if os.path.exists("/run/omview/shared"):
        obey("worker")
    return os.getpid(), os.path.exists("/run/omview/shared")


def by_name():
    other = SharedMemory(memory.name)
    assert other.buf == view()
    other.buf[NOTE] = 7
    assert view()[NOTE] == 7
    other.close()


def read_by_name():
    assert Path("/dev/shm", memory.name).read_bytes() == view()


def reads():
    assert os.pread(fd, SIZE, 0) == view()


def writes():
    assert os.pwrite(fd, b"written", NOTE) == 7
    assert view()[NOTE:][:7] == b"written"


def grows():
    os.ftruncate(fd, 2 * SIZE)
    assert os.fstat(fd).st_size == 2 * SIZE


def keeps_private():
    with mmap.mmap(fd, SIZE, mmap.MAP_PRIVATE) as private:
        private[NOTE] = 9
        grows()
        assert (private[NOTE], view()[NOTE]) == (9, 0)


def locks():
    fcntl.lockf(fd, fcntl.LOCK_EX)
    fcntl.lockf(fd, fcntl.LOCK_UN)


def reads_a_pipe():
    os.write(PIPE[1], b"piped")
    assert os.readv(PIPE[0], [view()[NOTE:]]) == 5
    assert view()[NOTE:][:5] == b"piped"


def obey(who):
    try:
        os.rename(who, "taken")
    except FileNotFoundError:
        return
    globals()[os.readlink("taken")]()
    os.write(1, b"done\n")


if __name__ == "__main__":
    context, known, number = multiprocessing.get_context([*sys.argv, "fork"][2]), set(), 0
    PIPE = os.pipe()
    begin(*(given := (*make(sys.argv[1], context), context.Value("q"), context.Barrier(2))))
    with context.Pool(2, begin, given) as pool:
        while not os.path.exists("stop"):
            number += 1
            for pid, away in pool.starmap(task, [(number, number % 2), (number, 1 - number % 2)], 1):
                os.write(
                    1, b"worker %d\n" % pid * (pid not in known) + b"%s %d\n" % (b"away" if away else b"here", pid)
                )
                known.add(pid)
            assert (count.value, view()[: 2 * HALF]) == (2 * number, pattern(number, 0) + pattern(number, 1))
            obey("parent")
    print("exact")
    while os.path.exists("linger"):
        time.sleep(0.01)
    assert view()[:HALF] == pattern(number, 0)
    if sys.argv[1] == "named":
        memory.unlink()
