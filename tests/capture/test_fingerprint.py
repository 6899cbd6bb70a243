"""The comparison notices each kind of change in a real process, and nothing in one that has not changed."""

import os
import signal
import subprocess
import sys

import pytest

from omcore.capture.compare import fingerprint
from omcore.capture.compare.check import Comparison, Original
from omcore.capture.tracing import stops
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from tests.support.python_builds import WITH_CALLS

pytestmark = pytest.mark.io

HOLDS = (
    WITH_CALLS
    + """
import ctypes, fcntl, mmap, os, resource, select, signal, socket, sys, threading
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long
PAGE, FIXED = mmap.PAGESIZE, 0x10
def memory_file():
    fd = os.memfd_create("kept", os.MFD_ALLOW_SEALING)
    os.write(fd, b"x" * 4 * PAGE)
    return fd
def again(fd):
    new = os.open(f"/proc/self/fd/{fd}", os.O_RDWR)
    os.lseek(new, os.lseek(fd, 0, os.SEEK_CUR), os.SEEK_SET)
    return new
def put(new, old):
    os.dup2(new, old, inheritable=False)
    os.close(new)
kept, closed = memory_file(), memory_file()
twin, apart = os.dup(kept), again(kept)
window = libc.mmap(None, PAGE, 3, mmap.MAP_SHARED, kept, 2 * PAGE)
bare = libc.mmap(None, PAGE, 3, mmap.MAP_SHARED, closed, 0)
os.close(closed)
plain = libc.mmap(None, 8 * PAGE, 3, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
ctypes.memset(plain, 1, PAGE)
named = os.open("named", os.O_RDWR | os.O_CREAT)
fcntl.lockf(named, fcntl.LOCK_EX, 10)
reader, writer = os.pipe()
os.write(writer, b"unread")
left, right = socket.socketpair()
counter, poller = os.eventfd(5), select.epoll()
poller.register(reader, select.EPOLLIN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
os.kill(os.getpid(), signal.SIGUSR1)
change = compile(sys.argv[1], "change", "exec")
byte = ctypes.create_string_buffer(1)
os.write(1, b"!")
libc.read(0, byte, 1)  # not os.read(), whose stack Python changes when it has optimised the call
exec(change)
os.write(1, b"!")
libc.read(0, byte, 1)
"""
)
CHANGES = {
    "os.pwrite(kept, b'y', 3 * PAGE)": "other content",
    "ctypes.memset(bare, 0, 1)": "other content",
    "os.ftruncate(kept, 5 * PAGE)": "the size of",
    "os.fchmod(kept, 0o600)": "the mode of",
    "fcntl.fcntl(kept, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)": "the seals of",
    "libc.mmap(window, PAGE, 3, mmap.MAP_SHARED | FIXED, kept, PAGE)": "the offset of",
    "libc.mmap(window, PAGE, 3, mmap.MAP_SHARED | FIXED, new := memory_file(), 2 * PAGE); os.close(new)": "identity",
    "libc.mmap(bare, PAGE, 3, mmap.MAP_SHARED | FIXED, kept, 0)": "identity",
    "libc.mmap(window, PAGE, 3, mmap.MAP_PRIVATE | FIXED, kept, 2 * PAGE)": "the rights of",
    "libc.mprotect(ctypes.c_void_p(plain + PAGE), PAGE, 1)": "the rights of",
    "libc.madvise(ctypes.c_void_p(plain), PAGE, mmap.MADV_DONTFORK)": "the flag dc",
    "libc.munmap(ctypes.c_void_p(plain + PAGE), PAGE)": "would be missing",
    "put(again(kept), twin)": "the open file of",
    "put(os.dup(kept), apart)": "the open file of",
    "os.lseek(named, 7, os.SEEK_SET)": "the position of",
    "os.set_inheritable(named, True)": "close-on-exec",
    "os.set_blocking(reader, False)": "the flags of",
    "os.close(counter)": "would be missing",
    "os.eventfd_write(counter, 1)": "eventfd-count",
    "fcntl.lockf(named, fcntl.LOCK_UN, 5)": "the locks of",
    "os.read(reader, 1)": "the unread bytes of",
    "left.send(b'a')": "the unread bytes of",
    "left.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)": "SO_PASSCRED",
    "poller.modify(reader, select.EPOLLOUT)": "the entries of",
    "signal.sigwait({signal.SIGUSR1})": f"lose the pending signal {signal.SIGUSR1:d}",
    "signal.signal(signal.SIGHUP, signal.SIG_IGN)": "gain the ignored signal 1",
    "signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})": "gain the blocked signal 1",
    "resource.setrlimit(resource.RLIMIT_NOFILE, (99, 99))": "the limit on open files",
    "libc.timer_create(1, None, ctypes.byref(ctypes.c_long()))": "the timers of",
    "os.umask(0o123)": "the umask of",
    "os.chdir('/')": "the working directory of",
    "os.setpgid(0, 0)": "the process group of",
    "threading.Thread(target=signal.pause, daemon=True).start()": "would be new",
}


def stopped(child):
    assert child.stdout.read(1) == b"!"
    while procfs.read(child.pid, "syscall").split()[:2] != [b"%d" % NATIVE["read"], b"0x0"]:  # the same place each time
        os.sched_yield()
    os.kill(child.pid, signal.SIGSTOP)
    assert stops.wait_until_stopped(child.pid)
    return procfs.stats([child.pid])


@pytest.fixture
def images(tmp_path):
    fd = os.open(tmp_path, os.O_RDONLY)
    yield fd
    os.close(fd)


def after(change, place, images, before=""):
    """What the comparison says of a process that has made this change to itself."""
    command = [sys.executable, "-S", "-c", HOLDS.replace("change =", f"{before}\nchange ="), change]
    with subprocess.Popen(command, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        try:
            original = Original(rootless=True, everything=False)
            original.look(stopped(child))
            original.write(images, [])
            os.kill(child.pid, signal.SIGCONT)
            child.stdin.write(b"!")
            return Comparison(fingerprint.read(images), [], 0).result(stopped(child))
        finally:
            child.kill()


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_named(change, tmp_path, images):
    assert CHANGES[change] in after(change, tmp_path, images)


@pytest.mark.parametrize(
    "change",
    [
        "pass",
        "put(os.dup(kept), twin)",
        "libc.mmap(window, PAGE, 3, mmap.MAP_SHARED | FIXED, kept, 2 * PAGE)",
        "libc.mprotect(ctypes.c_void_p(plain + PAGE), PAGE, 1); libc.mprotect(ctypes.c_void_p(plain + PAGE), PAGE, 3)",
        "os.pwrite(named, b'a named file is the same on both nodes', 0)",
    ],
)
def test_what_changes_nothing_is_not(change, tmp_path, images):
    assert after(change, tmp_path, images) == ""


def test_a_copy_with_the_mask_of_a_handler_that_it_is_not_in_differs(tmp_path, images):
    handles = "signal.signal(signal.SIGALRM, print)"
    said = after("signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})", tmp_path, images, before=handles)
    assert "gain the blocked signal 14" in said


def test_a_thread_in_another_call_differs(tmp_path, images):
    said = after("os.write(1, b'!'); os.read(0, 1)", tmp_path, images)
    assert "the stack pointer of thread" in said


@pytest.mark.parametrize(("inode", "same"), [(7, True), (8, False)])
def test_a_deleted_file_on_nfs_has_another_name_on_each_node(inode, same, tmp_path, images):
    old, new = f".nfs{7:016x}{1:08x}", f".nfs{inode:016x}{2:08x}"
    mapped = f"os.rename('named', {old!r}); libc.mmap(None, PAGE, 1, mmap.MAP_SHARED, named, 0)"
    said = after(f"os.rename({old!r}, {new!r})", tmp_path, images, before=mapped)
    assert said == "" if same else "the file of descriptor" in said


def test_a_file_without_a_fingerprint_has_nothing_to_compare():
    assert Comparison(None, [], 0).result(procfs.stats([os.getpid()])) == ""


@pytest.mark.parametrize("data", [b"", b"x\x9c\xcb\x03\x00\x00o\x00o", b"not zlib"])
def test_a_damaged_fingerprint_is_refused(data, tmp_path, images):
    (tmp_path / fingerprint.FILE).write_bytes(data)
    with pytest.raises(ValueError, match="damaged"):
        fingerprint.read(images)
