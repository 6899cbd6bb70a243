"""A job that changes its memory in every way it can, and knows what each page must hold.

Each line of input is a word of `WORDS`, and is answered by that word.  A wrong page ends the job with a traceback.
"""

import ctypes
import mmap
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

PAGE, PAGES = 4096, 256
SIZE = PAGE * PAGES
CHANGING = 8  # regions of each thread; if all changed, a copy on a busy machine would be outrun, and rightly given up
PRIVATE, SHARED, FIXED = 0x22, 0x21, 0x10
MADV_FREE = 8  # conda's Python lacks the name
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
NUMBERS = {"pread": 17, "mmap": 9, "mprotect": 10, "munmap": 11, "mremap": 25, "madvise": 28}


def call(name: str, *arguments: int) -> int:
    result: int = libc.syscall(NUMBERS[name], *map(ctypes.c_long, arguments))
    assert result != -1, (name, os.strerror(ctypes.get_errno()))
    return result


def content(tag: int) -> bytes:
    return tag.to_bytes(8, "little") * (PAGE // 8)


class Region:
    def __init__(self, flags: int = PRIVATE) -> None:
        self.at, self.rights, self.tags = call("mmap", 0, SIZE, 3, flags, -1, 0), 3, [0] * PAGES
        for page in range(PAGES):
            self.write(page)

    def allow(self, rights: int) -> None:
        if rights != self.rights:
            call("mprotect", self.at, SIZE, rights)
            self.rights = rights

    def check(self, pages: Iterable[int] = range(PAGES)) -> None:
        self.allow(3)
        for page in pages:
            found = ctypes.string_at(self.at + page * PAGE, PAGE)
            assert found == content(self.tags[page]), (hex(self.at), page, found[:8], self.tags[page])

    def write(self, page: int) -> None:
        self.check([page])
        self.tags[page] = random.getrandbits(63)
        ctypes.memmove(self.at + page * PAGE, content(self.tags[page]), PAGE)

    def read_into(self, page: int) -> None:
        self.check([page])
        self.tags[page] = random.randrange(64)
        assert call("pread", FILE.fileno(), self.at + page * PAGE, PAGE, self.tags[page] * PAGE) == PAGE

    def drop(self, page: int) -> None:
        self.check([page])
        call("madvise", self.at + page * PAGE, PAGE, mmap.MADV_DONTNEED)
        self.tags[page] = 0

    def free_and_reuse(self, page: int) -> None:
        self.check([page])
        call("madvise", self.at + page * PAGE, PAGE, MADV_FREE)
        ctypes.memset(self.at + page * PAGE, 0, PAGE)
        self.tags[page] = 0

    def map_anew(self) -> None:
        self.check()
        call("mmap", self.at, SIZE, 3, PRIVATE | FIXED, -1, 0)
        self.tags = [0] * PAGES

    def move_over(self, other: "Region") -> None:
        """Unchanged pages come to an address whose old pages the store has."""
        self.at = call("mremap", self.at, SIZE, SIZE, 3, other.at)


def change(regions: list[Region]) -> None:
    one, other = random.sample(regions[:CHANGING], 2)
    dice = random.random()
    if dice < 0.96:
        random.choice((one.write, one.read_into, one.drop, one.free_and_reuse))(random.randrange(PAGES))
    elif dice < 0.985:
        one.allow(random.randrange(2))
    elif dice < 0.987:
        one.map_anew()
    else:
        other.check()
        if dice < 0.995:
            one.move_over(other)
        else:
            call("munmap", other.at, SIZE)
        regions[regions.index(other)] = Region()


def churn(regions: list[Region], shared: Region, lock: "threading.Lock") -> None:
    while True:
        with lock:
            change(regions)
            shared.write(random.randrange(PAGES))
        time.sleep(0.01)


def check() -> None:
    for regions, shared, lock in SETS:
        with lock:
            for region in (*regions, shared):
                region.check()
    for child in CHILDREN:
        child.stdin.write(b"check\n")
        assert child.stdout.readline() == b"check\n"


def fork() -> None:
    regions, _, lock = SETS[0]
    with lock:
        if (pid := os.fork()) == 0:
            for region in regions:
                region.write(0)
            os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0


def spawn() -> None:
    CHILDREN.append(subprocess.Popen([*sys.orig_argv[:-1], "16"], stdin=-1, stdout=-1, bufsize=0))
    assert CHILDREN[-1].stdout.readline() == b"exec\n"


def rewrite() -> None:
    for regions, _, lock in SETS:
        with lock:
            for region in regions:
                for page in range(PAGES):
                    region.write(page)


def die(failure: Any) -> None:
    sys.excepthook(failure.exc_type, failure.exc_value, failure.exc_traceback)
    os._exit(1)


WORDS: dict[str, Callable[[], object]] = {
    "check": check,
    "fork": fork,
    "spawn": spawn,
    "rewrite": rewrite,
    "exec": lambda: os.execv(sys.executable, sys.orig_argv),
    "trap": lambda: signal.raise_signal(signal.SIGTRAP),
}

if __name__ == "__main__":
    threading.excepthook = die
    signal.signal(signal.SIGTRAP, lambda *_: None)
    FILE = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115  # for all of its life
    FILE.write(b"".join(map(content, range(64))))
    CHILDREN: list[Any] = []
    SETS = [([Region() for _ in range(int(sys.argv[-1]) // 2)], Region(SHARED), threading.Lock()) for _ in range(2)]
    for each in SETS:
        threading.Thread(target=churn, args=each, daemon=True).start()
    os.write(1, b"exec\n")
    for line in sys.stdin:
        WORDS[line.strip()]()
        os.write(1, line.encode())
