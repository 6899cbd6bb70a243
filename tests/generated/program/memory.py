"""Operations on memory: mappings in a row of pages at a fixed address, protection keys, and robust mutexes."""

import contextlib
import ctypes
import errno
import mmap
import os
import stat
import zlib

from tests.generated.program.paths import PLACE, located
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
    libc,
    member,
    operation,
    pattern,
    text_of,
)

BASE, PAGES = 0x20_0000_0000, 16
"""Far from where the kernel puts things, so that holes stay holes."""
MAP_FIXED, MREMAP_TO, SYS_MSEAL = 0x10, 3, 462
RIGHTS = {"none": 0, "r": 1, "rw": 3, "rx": 5}
SHARING = {"shared": mmap.MAP_SHARED, "private": mmap.MAP_PRIVATE}
ADVICE = {
    "random": 1,
    "sequential": 2,
    "dontneed": 4,
    "remove": 9,
    "dontfork": 10,
    "dofork": 11,
    "hugepage": 14,
    "nohugepage": 15,
    "dontdump": 16,
    "wipeonfork": 18,
}
FLAGS = {"dc", "dd", "hg", "lo", "nh", "rr", "sl", "sr", "wf"}
"""The words of VmFlags that operations set."""
COUNT, SOME_RIGHTS, MAPPED = (1, 1, 2, 3, 4), ("rw", "rw", "rw", *RIGHTS), Uses("page")

BALLAST = 72 << 20

large = []
anonymous = set()
keys = {}
mutexes = {}


def at(page):
    return BASE + page * PAGE


def through_kernel(address, size, data=None):
    """Read or write memory by a pipe, so that a bad page gives EFAULT instead of a signal."""
    reader, writer = os.pipe()
    try:
        if data is None:
            return os.read(reader, call("write", writer, address, size))
        os.write(writer, data)
        return call("read", reader, address, size)
    finally:
        os.close(reader)
        os.close(writer)


def may_lie_beyond_its_file(address):
    """Linux may clear such a byte of a shared mapping at any time, so a plain run is no reference for it."""
    for line in text_of("/proc/self/maps").splitlines():
        span, rights, offset, _, inode, *_ = line.split()
        start, end = (int(one, 16) for one in span.split("-"))
        if start <= address < end and rights[3] == "s" and address // PAGE not in anonymous:
            sizes = [info.st_size for info in open_files() if info.st_ino == int(inode) and stat.S_ISREG(info.st_mode)]
            if sizes:
                return int(offset, 16) + address - start >= sizes[0]
            rest = attempt(through_kernel, address, PAGE - address % PAGE)
            return isinstance(rest, bytes) and not any(rest)
    return False


def open_files():
    for fd in range(3, 32):
        with contextlib.suppress(OSError):
            yield os.fstat(fd)


@operation("memory keys", Makes("page"), COUNT, tuple(SHARING), DATA, weight=4)
def map_anonymous(page, count, sharing, data):
    call("mmap", at(page), count * PAGE, 3, SHARING[sharing] | mmap.MAP_ANONYMOUS | MAP_FIXED, -1, 0)
    anonymous.update(at(page + one) // PAGE for one in range(count))
    ctypes.memmove(at(page), pattern(data, count * PAGE), (count - data % 2) * PAGE)


@operation("mappings", Makes("page"), COUNT, tuple(SHARING), SOME_RIGHTS, Uses("fd", "file"), (0, 0, 1, 2), weight=8)
def map_file(page, count, sharing, rights, fd, offset):
    call("mmap", at(page), count * PAGE, RIGHTS[rights], SHARING[sharing] | MAP_FIXED, fd, offset * PAGE)
    anonymous.difference_update(at(page + one) // PAGE for one in range(count))


@operation("memory mappings", MAPPED, (1, 1, 2), weight=3)
def unmap(page, count):
    call("munmap", at(page), count * PAGE)


@operation("memory mappings", MAPPED, COUNT, SOME_RIGHTS)
def protect(page, count, rights):
    call("mprotect", at(page), count * PAGE, RIGHTS[rights])


@operation("memory mappings", MAPPED, COUNT, tuple(ADVICE))
def advise(page, count, advice):
    call("madvise", at(page), count * PAGE, ADVICE[advice])


@operation("memory mappings", MAPPED, Makes("page"), COUNT)
def remap(page, to, count):
    """Move one page and let it grow.  More pages would show which mappings the kernel happened to merge."""
    call("mremap", at(page), PAGE, count * PAGE, MREMAP_TO, at(to))
    anonymous.difference_update(at(to + one) // PAGE for one in range(count))


@operation("memory", MAPPED, weight=1)
def lock_page(page):
    call("mlock", at(page), PAGE)


@operation("memory", MAPPED, (1, 2), weight=1)
def seal(page, count):
    call("syscall", SYS_MSEAL, at(page), count * PAGE, 0)


@operation("memory mappings keys", MAPPED, (0, 100, 4000), DATA, weight=5, traits="thread")
def store(page, offset, data):
    if may_lie_beyond_its_file(at(page) + offset + 63):
        return "beyond the end"
    return through_kernel(at(page) + offset, 64, pattern(data, 64))


@operation("memory mappings keys", MAPPED, traits="thread")
def load(page):
    return digest(through_kernel(at(page), PAGE))


@operation("large", DATA, weight=1)
def ballast(data):
    """Become large enough for a move to copy memory ahead; later calls change a part of it."""
    if not large:
        large.append(mmap.mmap(-1, BALLAST, mmap.MAP_PRIVATE))
        large[0].write(pattern(data, BALLAST))
    large[0][data << 20 : (data << 20) + 5000] = pattern(data + 1, 5000)


@operation("keys", Makes("key"), (0, 0, 1, 2))
def key_allocate(name, denied):
    keys[name] = call("pkey_alloc", 0, denied)
    return keys[name]


@operation("keys", Uses("key"), MAPPED)
def key_protect(name, page):
    return name in keys and call("pkey_mprotect", at(page), PAGE, 3, keys[name])


@operation("keys", Uses("key"), (0, 1, 2), traits="thread")
def key_rights(name, denied):
    return name in keys and [call("pkey_get", keys[name]), call("pkey_set", keys[name], denied)]


@operation("keys", Uses("key"), weight=1)
def key_free(name):
    return name in keys and call("pkey_free", keys.pop(name))


@operation("mutexes", Makes("mutex"), ("private", "shared", "memfd", *PLACE, *PLACE), traits="disk holds", weight=3)
def mutex(name, where):
    """Map a robust mutex.  One in a file is the same for all who name it."""
    if name in mutexes:
        return "exists"
    fd, new = -1, True
    if where == "memfd":
        fd = call("memfd_create", b"mutex", 1)
    elif where in PLACE:
        fd = os.open(located(f"{where}/{name}.mutex"), os.O_RDWR | os.O_CREAT, 0o600)
        new = not os.fstat(fd).st_size
    if fd >= 0:
        os.ftruncate(fd, PAGE)
    flags = SHARING.get(where, mmap.MAP_SHARED) | (mmap.MAP_ANONYMOUS if fd < 0 else 0)
    mutexes[name] = call("mmap", 0, PAGE, 3, flags, fd, 0)
    if fd >= 0:
        os.close(fd)
    if new:
        kind = ctypes.create_string_buffer(16)
        call("pthread_mutexattr_init", kind)
        call("pthread_mutexattr_setpshared", kind, 1)
        call("pthread_mutexattr_setrobust", kind, 1)
        call("pthread_mutex_init", mutexes[name], kind)
    return new


@operation("mutexes", Uses("mutex"), weight=5, traits="thread")
def mutex_try(name):
    if name not in mutexes:
        return None
    code = libc.pthread_mutex_trylock(ctypes.c_void_p(mutexes[name]))
    if code == errno.EOWNERDEAD:
        call("pthread_mutex_consistent", mutexes[name])
    return errno.errorcode.get(code, "taken")


@operation("mutexes", Uses("mutex"), traits="thread")
def mutex_unlock(name):
    return name in mutexes and errno.errorcode.get(call("pthread_mutex_unlock", mutexes[name]), "released")


@member(LOOKS)
def _pages():
    pages = ()
    for line in text_of("/proc/self/smaps").splitlines():
        if line[0] not in "ABCDEFGHIJKLMNOPQRSTUVWXYZ":
            span, rights = line.split()[:2]
            first, end = ((int(address, 16) - BASE) // PAGE for address in span.split("-"))
            if first >= PAGES:
                break
            pages = range(max(first, 0), end)
            for page in pages:
                yield f"page {page} rights", rights
                yield f"page {page} content", attempt(load, page)
        elif line.startswith("VmFlags:"):
            yield from ((f"page {page} flag-{flag}", True) for page in pages for flag in FLAGS & set(line.split()))
        elif line.startswith("ProtectionKey:") and int(line.split()[1]):
            yield from ((f"page {page} key", line.split()[1]) for page in pages)
    for name, key in keys.items():
        yield f"key {name} rights", call("pkey_get", key)


@member(LAST_LOOKS)
def _use_up():
    yield from (("ballast content", zlib.crc32(one)) for one in large)
    for name in mutexes:
        yield f"mutex {name} try", mutex_try(name)
    for name in list(keys):
        yield f"key {name} free", attempt(key_free, name)
    for page in range(PAGES):  # shows what may be written, and in other pages and files what is shared with it
        if attempt(protect, page, 1, "rw") is None:
            yield f"page {page} store", attempt(store, page, 200 + 64 * page, page)


@member(AFTER_FORK)
def _forked(how):
    if how == "bare":
        for page in range(PAGES):
            attempt(unmap, page, 1)
        while mutexes:
            call("munmap", mutexes.popitem()[1], PAGE)
