"""Hand-made CRIU images and small child processes, for the tests of `omcore.capture` that need no CRIU."""

import ast
import os
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.capture import image_entries, protobuf
from omcore.capture.criu_fields import FileEntry
from omcore.capture.kind import ProcessTree
from omcore.host.linux import procfs, ptrace
from tests.support.waiting import wait_for

PAGE = os.sysconf("SC_PAGE_SIZE")
LINKED, GHOST = 0, 1  # the kinds of a remap
x86_only = pytest.mark.skipif(os.uname().machine != "x86_64", reason="x86-64 only")

_HEADER = b"twomagic"
_INTERPRETER = """
import _signal as signal, os, sys
for line in sys.stdin:
    mode, code = eval(line)
    print(repr(eval(compile(code, "<test>", mode))), flush=True)
"""
_WITH_LIBC = """
import ctypes
libc = ctypes.CDLL(None)
libc.mmap.restype, libc.mmap.argtypes, libc.syscall.argtypes = ctypes.c_long, [ctypes.c_long] * 6, [ctypes.c_long] * 4
"""


def encode(value):
    """Encode a dict, or a list of pairs, as a protobuf message.  Its values may be messages too."""
    if isinstance(value, int | bytes):
        return value
    if isinstance(value, str | Path):
        return os.fsencode(value)
    pairs = value.items() if isinstance(value, dict) else value
    return protobuf.message((field, encode(one)) for field, one in pairs)


def encoded(*entries):
    return [encode(entry) for entry in entries]


def regular(number, name, flags=0, position=0, mode=0o100644):
    """The entry of files.img for a file that is opened by its name."""
    return {1: 1, 2: number, 3: {1: number, 2: flags, 3: position, 6: name, 10: mode}}


def remap(original, instead, kind):
    """The entry of remap-fpath.img for a deleted file."""
    return {1: original, 2: instead, 3: kind}


def siginfo(number, code=0, timer=0):
    return struct.pack("i4xi4xi", number, code, timer).ljust(128, b"\0")


def mapping(start=0x10000, size=PAGE, rights="rw-p", path="", flags="", inode=0, device="00:00", details=""):
    line = f"{start:x}-{start + size:x} {rights} 0 {device} {inode} {path}"
    return procfs.Mapping(line.encode(), details.encode(), flags)


def tree(*children, **known):
    tasks = procfs.stats(child.pid for child in children)
    return ProcessTree(tasks[0].pid if tasks else 0, rootless=False, tasks=tasks, **known)


class Images:
    """A directory of images."""

    def __init__(self, path):
        path.mkdir()
        self.path, self.fd = path, os.open(path, os.O_RDONLY)

    def put(self, name, *entries, tail=b""):
        framed = (struct.pack("<I", len(entry)) + entry for entry in encoded(*entries))
        (self.path / name).write_bytes(_HEADER + b"".join(framed) + tail)

    def get(self, name):
        return image_entries.read_encoded(self.fd, name)

    def names(self):
        return sorted(os.listdir(self.path))

    def paths(self):
        """The path of each file of files.img that has one, by its number."""
        return {file.id: file.path for file in image_entries.regular_files(image_entries.read(self.fd, FileEntry))}


class Kept:
    """Closes descriptors, and objects that have one, at the end of a test."""

    def __init__(self):
        self._open = []

    def __call__(self, thing):
        self._open += thing if isinstance(thing, tuple) else [thing]
        return thing

    def close(self, *things):
        for thing in things or self._open[::-1]:
            self._open.remove(thing)
            os.close(thing) if isinstance(thing, int) else thing.close()


class Child:
    """A process that has `files` open under the test's own numbers, and waits for a line."""

    def __init__(self, words, files=(), **options):
        numbers = [file if isinstance(file, int) else file.fileno() for file in files]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        self._process = subprocess.Popen(words, pass_fds=numbers, bufsize=0, **pipes, **options)
        self.pid = self._process.pid

    @property
    def tasks(self):
        return [procfs.stat(self.pid)]

    def say(self, line):
        os.kill(self.pid, signal.SIGCONT)
        self._process.stdin.write(line.encode() + b"\n")
        return self._process.stdout.readline().decode()

    def asleep(self):
        wait_for(lambda: procfs.state(self.pid) == "S" and b"running" not in procfs.read(self.pid, "syscall"))
        return self

    def stop(self):
        os.kill(self.asleep().pid, signal.SIGSTOP)
        wait_for(lambda: procfs.state(self.pid) == "T" and b"running" not in procfs.read(self.pid, "syscall"))
        return self

    def kill(self):
        """Leave a zombie."""
        os.kill(self.pid, signal.SIGKILL)
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        return self

    def end(self):
        if self._process.returncode is None:
            os.kill(self.pid, signal.SIGKILL)
            self._process.wait()
            self._process.stdin.close()
            self._process.stdout.close()
        return self


class Python(Child):
    """A child that runs what it is told.  It has `os`, `signal` and `sys`; and `ctypes` and `libc` if asked."""

    def __init__(self, files=(), libc=False, **options):
        super().__init__([sys.executable, "-ISc", _WITH_LIBC * libc + _INTERPRETER], files, **options)

    def run(self, code):
        assert self.say(repr(("exec", code))) == "None\n"
        return self

    def ask(self, expression):
        return ast.literal_eval(self.say(repr(("eval", expression))))

    def end(self):
        for pid in procfs.children(self.pid):
            os.kill(pid, signal.SIGKILL)
            ptrace.let_go(self.pid)
            self.run(f"os.waitpid({pid}, 0)")
        return super().end()


class Children:
    """Starts the children of a test."""

    def __init__(self):
        self._started = []

    def add(self, child):
        self._started.append(child)
        return child

    def holding(self, *files, **options):
        child = self.add(Child(["cat"], files, **options))
        assert child.say("ready") == "ready\n"
        return child.asleep()

    def python(self, code="", files=(), **options):
        return self.add(Python(files, libc="libc" in code, **options)).run(code)

    def end(self):
        while self._started:
            self._started.pop().end()
