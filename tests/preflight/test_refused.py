"""What CRIU refuses to save and few programs have: each seen in a real process, with its own reason."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from omcore.host.linux import kernel, procfs
from omcore.host.linux.proc import tree
from omcore.preflight.preflight import examine, judge
from tests.support.python_builds import WITH_CALLS

pytestmark = pytest.mark.io

BEGIN = (
    WITH_CALLS
    + """
import ctypes, os, signal, socket, struct, sys, threading, time
libc = ctypes.CDLL(None, use_errno=True)
def up():
    print("up", flush=True); signal.pause()
def child(act):
    pid = os.fork()
    if pid == 0:
        act(); signal.pause()
    return pid
"""
)

REFUSED = {
    "main_thread": """
def other():
    while ") Z " not in open("/proc/self/stat").read(): time.sleep(0.001)
    up()
threading.Thread(target=other).start(); libc.syscall({exit}, 0)""",
    "group_left": """
a, b = child(lambda: 0), child(lambda: 0); os.setpgid(a, a); os.setpgid(b, a); os.setpgid(a, os.getpgrp())""",
    "shared_process": "if libc.syscall({clone}, 0x200 | 17, 0, 0, 0, 0) == 0: signal.pause()",
    "program_in_memory": """
r, w = os.pipe(); f = os.memfd_create("prog", 0); os.write(f, open("/bin/sh", "rb").read()); os.set_inheritable(w, True)
if os.fork() == 0: os.execv(f"/proc/self/fd/{f}", ["sh", "-c", f"echo >&{w}; read x"])
os.read(r, 1)""",
    "exit_status": "os.waitid(os.P_PID, child(lambda: os._exit(128)), os.WEXITED | os.WNOWAIT)",
    "no_descriptors": """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))
while os.dup(0) < 36: pass""",
    "address_space": """
import resource
size = int(open("/proc/self/statm").read().split()[0]) * 4096
resource.setrlimit(resource.RLIMIT_AS, (size, resource.RLIM_INFINITY))""",
    "no_vdso": """
(line,) = (line for line in open("/proc/self/maps") if "[vdso]" in line)
first, last = (int(word, 16) for word in line.split()[0].split("-"))
libc.munmap(ctypes.c_void_p(first), ctypes.c_size_t(last - first))
os.write(1, b"up\\n"); libc.pause()""",
    "other_process": "f = os.pidfd_open(os.getppid())",
    "process_directory": "f = os.open(f'/proc/{os.getppid()}', 0)",
    "packet_pipe": "f = os.pipe2(os.O_DIRECT)",
    "deleted_lease": (
        "import fcntl; f = os.open('/dev/shm', os.O_TMPFILE | os.O_RDWR);"
        "fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK)"
    ),
    "mapped_lease": """
import fcntl
f = os.open('leased', os.O_CREAT | os.O_RDWR); fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK)
assert libc.mmap(None, 4096, 1, 1, f, 0) != -1""",
    "mapped_lock": """
import fcntl
f = os.open('locked', os.O_CREAT | os.O_RDWR); fcntl.flock(f, fcntl.LOCK_EX)
assert libc.mmap(None, 4096, 1, 1, f, 0) != -1; os.close(f)""",
    "event_semaphore": "f = os.eventfd(3, os.EFD_SEMAPHORE)",
    "epoll_lost": """
import select
r, w = os.pipe(); e = select.epoll(); e.register(r, 1); child(lambda: 0); os.close(r)""",
    "trap_pending": "signal.pthread_sigmask(0, [5]); os.kill(os.getpid(), 5)",
    "socket_name": "s = socket.socket(1); s.bind('s'); f = os.open('s', os.O_PATH)",
    "netlink_unread": """
s = socket.socket(16, 3, 0); s.bind((0, 0)); s.send(struct.pack("=IHHIIB3x", 20, 18, 0x301, 1, 0, 0)); time.sleep(0)
while not s.recv(9, socket.MSG_PEEK): pass""",
    "netlink_groups": "s = socket.socket(16, 3, 0); s.bind((0, 0)); s.setsockopt(270, 1, 33)",
    "unix_waiting": """
s = socket.socket(1); s.bind('s'); s.listen(); c = socket.socket(1); c.connect('s'); c.close()""",
    "unix_queue": """
s = socket.socket(1); s.bind('s'); s.listen(); c = [socket.socket(1) for _ in 'ab']; [one.connect('s') for one in c]""",
    "unix_unaccepted": """
s = socket.socket(1); s.bind('s'); s.listen(); c = socket.socket(1); c.connect('s'); c.send(b'x')""",
    "unix_unread": "a, b = socket.socketpair(); b.setsockopt(1, socket.SO_PASSCRED, 1); a.send(b'x')",
    "udp_cork": """
s = socket.socket(type=2); s.connect(('127.0.0.1', 9)); s.setsockopt(17, 1, 1)""",
    "urgent_data": "a, b = socket.socketpair(); a.send(b'x', socket.MSG_OOB)",
    "numbered_sends": "s = socket.socket(); s.setsockopt(1, 60, 1)",
    "socket_kind": "s = socket.socket(40, 1)",
    "strange_fd": "f = libc.syscall({userfaultfd}, 1); assert f >= 0",
    "thread_apart": """
apart = threading.Event()
threading.Thread(target=lambda: (libc.unshare(0x200), apart.set(), signal.pause())).start(); apart.wait()""",
    "thread_descriptor": "f = os.pidfd_open(os.getpid(), os.O_EXCL)",
    "secret_memory": """
f = libc.syscall(447, 0); os.ftruncate(f, 4096); assert libc.mmap(None, 4096, 3, 1, f, 0) != -1; os.close(f)""",
    "on_demand": """
import fcntl, mmap
f = libc.syscall({userfaultfd}, 1); fcntl.ioctl(f, 0xC018AA3F, struct.pack("3Q", 0xAA, 0, 0))
m = mmap.mmap(-1, 1 << 16, 2)
fcntl.ioctl(f, 0xC020AA00, struct.pack("4Q", ctypes.addressof(ctypes.c_char.from_buffer(m)), len(m), 1, 0))
a, b = socket.socketpair(); socket.send_fds(a, [b"x"], [f]); os.close(f)""",
    "tcp_reset": """
import select
s = socket.create_server(('127.0.0.1', 0)); c = socket.create_connection(s.getsockname()); s.close()
select.select([c], [], [])""",
    "tcp_waiting": "s = socket.create_server(('127.0.0.1', 0)); socket.create_connection(s.getsockname()).close()",
    "inotify": "i = libc.inotify_init(); assert libc.inotify_add_watch(i, b'/proc/self/mounts', 2) >= 0",
}
SAVED = {
    "its own pidfd": "f = os.pidfd_open(os.getpid())",
    "a closed file under another number": """
import select
r, w = os.pipe(); e = select.epoll(); e.register(r, 1); d = os.dup(r); os.close(r)""",
    "a connection that waits": """
s = socket.socket(1); s.bind('s'); s.listen(); c = socket.socket(1); c.connect('s')""",
    "plain counters, timers and pipes": "f = os.eventfd(3), libc.timerfd_create(1, 0), os.pipe()",
    "a locked file that is mapped and open": """
import fcntl
f = os.open('locked', os.O_CREAT | os.O_RDWR); fcntl.flock(f, fcntl.LOCK_EX); libc.mmap(None, 4096, 1, 1, f, 0)""",
    "the lock on Java's counters": """
import fcntl
os.mkdir('hsperfdata_ana'); f = os.open('hsperfdata_ana/7', os.O_CREAT | os.O_RDWR); fcntl.flock(f, fcntl.LOCK_EX)
assert libc.mmap(None, 4096, 3, 1, f, 0) != -1; os.close(f)""",
    "kernel events": "s = socket.socket(16, 2, 15); s.bind((0, 1))",
    "a watch below a deep directory": """
os.makedirs('a/b/c'); i = libc.inotify_init(); assert libc.inotify_add_watch(i, b'a/b/c', 2) >= 0""",
    "its own directory": "f = os.open('/proc/self', 0)",
    "the directory of one that has ended": "p = child(lambda: 0); os.chdir(f'/proc/{p}'); os.kill(p, 9); os.wait()",
    "a running child": "import subprocess; p = subprocess.Popen(['sleep', '60'])",
}
CALLS = {
    "x86_64": {"exit": 60, "clone": 56, "userfaultfd": 323},
    "aarch64": {"exit": 93, "clone": 220, "userfaultfd": 282},
}


def reasons(code: str, place: Path) -> set[str]:
    """Run this and say what stands in its way."""
    for name, number in CALLS[os.uname().machine].items():
        code = code.replace(f"{{{name}}}", str(number))
    words = [sys.executable, "-c", f"{BEGIN}{code}\nup()"]
    with subprocess.Popen(words, cwd=place, stdin=-1, stdout=-1, stderr=-1, text=True) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        try:
            if process.stdout.readline() != "up\n":
                process.wait()
                pytest.skip(f"this kernel has none: {process.stderr.read().splitlines()[-1]}")
            _, checks = judge(examine(process.pid))
            assert all(check.hint for check in checks if check.fatal)
            return {check.code for check in checks if check.fatal}
        finally:
            for pid in reversed(tree(process.pid) if process.returncode is None else []):
                os.kill(pid, 9)


@pytest.mark.parametrize("reason", REFUSED)
def test_what_cannot_be_saved_is_told_beforehand(reason: str, tmp_path: Path) -> None:
    if reason == "event_semaphore" and kernel.VERSION < (6, 5):
        pytest.skip("this kernel does not show it; test_old_kernels.py finds it in the frozen job")
    assert reasons(REFUSED[reason], tmp_path) == {reason}


@pytest.mark.parametrize("thing", SAVED)
def test_what_looks_alike_and_can_be_saved_is_no_reason(thing: str, tmp_path: Path) -> None:
    assert reasons(SAVED[thing], tmp_path) == set()


def test_a_file_that_is_closed_during_the_look_is_not_called_foreign(monkeypatch: pytest.MonkeyPatch) -> None:
    with open(__file__, "rb") as file:
        info, read = f"fdinfo/{file.fileno()}", procfs.read

        def closing(pid: int, name: str) -> bytes:
            if name == info:
                file.close()
            return read(pid, name)

        monkeypatch.setattr(procfs, "read", closing)
        found = examine(os.getpid())
        assert file.closed
    assert __file__ not in [one.path for one in found.files]


def test_a_watched_file_that_is_closed_during_the_look_is_no_obstacle(monkeypatch: pytest.MonkeyPatch) -> None:
    with select.epoll() as waits, socket.socket() as caller:
        waits.register(caller)
        read = procfs.read

        def closing(pid: int, name: str) -> bytes:
            info = read(pid, name)
            if name == f"fdinfo/{waits.fileno()}":
                caller.close()
            return info

        monkeypatch.setattr(procfs, "read", closing)
        assert "epoll_lost" not in examine(os.getpid()).holds
        assert caller.fileno() == -1


def test_a_connection_to_a_child_born_during_the_look_is_inside(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    first = iter([1])
    monkeypatch.setattr("omcore.preflight.findings.tree", lambda pid: tree(pid)[: next(first, None)])
    assert reasons("a, b = socket.socketpair(); child(lambda: 0); b.close()", tmp_path) == set()


def test_a_process_that_is_exiting_has_not_ended_just_its_main_thread() -> None:
    """Its last thread takes some milliseconds to free the memory."""
    code = "a = b'x' * 2**27; [threading.Thread(target=signal.pause).start() for _ in range(50)]; print(); os._exit(0)"
    with subprocess.Popen([sys.executable, "-uc", BEGIN + code], stdout=-1) as process:
        assert process.stdout is not None
        assert select.select([process.stdout], [], [], 30)[0]
        until = time.monotonic() + 30
        while process.poll() is None:
            assert "main_thread" not in examine(process.pid).holds
            assert time.monotonic() < until
