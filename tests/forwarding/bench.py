"""The parts of a worker's pod in this process: a socket is /dev/fuse, and the test is the kernel and the deputy."""

import contextlib
import os
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from omcore.capture import pod_processes
from omcore.capture.tracing.agent import DescriptorPasser
from omcore.forwarding import fuse, holdings
from omcore.forwarding.call_connection import CallConnection, DeputyCall
from omcore.forwarding.fuse_nodes import STAT
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.call_numbers import X86_64

PATIENCE_S = 20.0
_ASK, _ANSWER = struct.Struct("<QQ6qIIIiBB6x"), struct.Struct("<QqII")  # as in host/injected/calls.c
_CANCEL = 2


class Bench(contextlib.ExitStack):
    """The job is `pids`, and its temporary directory is `view`.

    In a pod, all processes are the job's and may be killed.  So here only the test's children can be found or
    signalled, and nothing is mounted or made in /run, even by code that has gone wrong.
    """

    def __init__(self, path):
        super().__init__()
        self.pids, self.path, self.view, self.now = [], path, path / "view", 1000.0
        self.view.mkdir()
        self.callback(_close_leftovers, set(procfs.descriptors([os.getpid()])), path)
        self.patch = self.enter_context(pytest.MonkeyPatch.context()).setattr
        kill = os.kill
        self.patch(
            os, "kill", lambda pid, number: kill(pid, number) if pid in self.pids else pytest.fail(f"kill {pid}")
        )
        self.patch(pod_processes, "pids", lambda: list(self.pids))
        self.patch(holdings, "_IN_LIVE", (f"{self.view}/",))
        self.patch(syscalls, "watch_children", lambda: self.pair()[0].fileno())
        self.patch(syscalls, "unmount", lambda place: None)
        self.patch(syscalls, "mount", lambda *what, **_: pytest.fail(f"mount {what}"))
        self.patch(DescriptorPasser, "__init__", lambda passer: _listen_in(path, passer))

    def pair(self, kind=socket.SOCK_SEQPACKET):
        """The product's end, and the test's."""
        theirs, ours = map(self.enter_context, socket.socketpair(type=kind))
        ours.settimeout(PATIENCE_S)
        return theirs, ours

    def child(self, *files, code="", cwd="/"):
        """A process of the job that has these files open under the same numbers, has run `code`, and waits."""
        argv = [sys.executable, "-IS", "-c", f"{code}\nimport os; os.write(1, os.read(0, 1)); os.read(0, 1)"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "bufsize": 0}
        numbers = [one if isinstance(one, int) else one.fileno() for one in files]
        child = self.enter_context(subprocess.Popen(argv if code else ["cat"], pass_fds=numbers, cwd=cwd, **pipes))
        self.pids.append(child.pid)
        self.callback(child.kill)
        child.stdin.write(b".")
        assert child.stdout.read(1) == b"."
        return child.pid

    def serving(self, serve, orders):
        """Run a loop in a thread until the test's end of its `orders` closes; return its future."""
        pool = ThreadPoolExecutor(1)
        self.callback(pool.shutdown)
        self.callback(orders.close)
        return pool.submit(serve)

    def set_clock(self, *modules):
        """From now on, the time of these modules is `now`."""
        for module in modules:
            self.patch(module, "time", SimpleNamespace(monotonic=lambda: self.now))

    def show_calls(self, *lines):
        """/proc/TID/syscall shows these in turn, and then stays with the last.  None cannot be read."""
        read, left = procfs.read, list(lines)

        def reading(of, name):
            if name != "syscall":
                return read(of, name)
            if (line := left.pop(0) if left[1:] else left[0]) is None:
                raise PermissionError
            return line

        self.patch(procfs, "read", reading)

    def show_maps(self, *mappings):
        for name in ("maps", "smaps", "shared_for_writing"):
            self.patch(procfs, name, lambda pid: list(mappings))


def _listen_in(path, passer):
    passer.path = f"/proc/{os.getpid()}/fd/{os.open(path, os.O_PATH)}/passer"  # short enough for an address
    passer._fd = syscalls.listen_at(passer.path)


def _close_leftovers(before, path):
    """Close the files that the product leaves to the end of its process."""
    for _, fd, link in set(procfs.descriptors([os.getpid()])) - before:
        if link.startswith((str(path), "/memfd:")):
            os.close(fd)


def mapping(path, permissions="rw-s", start=0x10000, size=4096, inode=7):
    return procfs.Mapping(f"{start:x}-{start + size:x} {permissions} 0 00:01 {inode} {path}".encode())


def call_line(name, *arguments):
    """A line of /proc/TID/syscall."""
    return " ".join([str(X86_64[name]), *(f"{one:#x}" for one in (*arguments, *[0] * 8)[:8])]).encode()


def stat_of(mode, uid=None, inode=7):
    """The deputy's answer to a stat()."""
    return 0, STAT.pack(1, inode, 1, mode, os.getuid() if uid is None else uid, os.getgid(), *[0] * 10)


def request(operation, node=fuse.ROOT, body=b"", thread=0, unique=1):
    return struct.pack("<IIQQ8xI4x", 40 + len(body), operation, unique, node, thread) + body


def reply(kernel):
    """The errno and the body of the next reply."""
    data = kernel.recv(1 << 17)
    return -struct.unpack_from("<4xi", data)[0], data[16:]


def waiting(sock):
    """What can be read at once."""
    sock.setblocking(False)
    try:
        return sock.recv(1 << 17)
    except BlockingIOError:
        return b""
    finally:
        sock.settimeout(PATIENCE_S)


class Asked(NamedTuple):
    """A call as the deputy gets it."""

    serial: int
    slot: int
    number: int
    arguments: list[int]
    data: bytes
    cancels: bool

    def is_a(self, name):
        return self.number == DeputyCall(name).number

    def answer(self, result, data=b""):
        return _ANSWER.pack(self.serial, result, self.slot, len(data)) + data


def calls_in(data):
    found = []
    while data:
        _, serial, *arguments, slot, number, size, _, _, kind = _ASK.unpack_from(data)
        end = _ASK.size + size
        found.append(Asked(serial, slot, number, arguments, data[_ASK.size : end], kind == _CANCEL))
        data = data[end:]
    return found


class Deputy:
    """A real `CallConnection`, and its other end."""

    def __init__(self, bench):
        theirs, self.sock = bench.pair(socket.SOCK_STREAM)
        self.line = CallConnection()
        self.line.connect(theirs.detach())
        bench.callback(self.line.hang_up)

    def calls(self):
        """Those that were made since the last look."""
        self.line.flush()
        return calls_in(waiting(self.sock))

    def answer(self, call, result=0, data=b""):
        self.sock.sendall(call.answer(result, data))
        self.line.receive()
