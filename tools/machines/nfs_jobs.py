"""Programs for `nfs_scenes.py`.  Each prints "ready", and at its end "right"; it fails if a cache has misled it."""

from __future__ import annotations

import ctypes
import mmap
import multiprocessing
import os
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

OUT = Path("build/deep/out")


def until_moved() -> None:
    """Sleep until this process runs on another machine."""
    here = os.uname().nodename
    while os.uname().nodename == here:
        time.sleep(0.5)


def seen(out: Path = OUT) -> tuple[bool, bool, int, str]:
    """What this node believes of four closed files."""
    return (out / "new").exists(), (out / "gone").exists(), (out / "grown").stat().st_size, (out / "state").read_text()


def fill_cache(out: Path = OUT) -> None:
    """Make three of them, and look at all until the answers come from the cache."""
    out.mkdir(parents=True)
    for name in ("gone", "grown", "state"):
        (out / name).write_text("old")
    assert seen(out) == seen(out) == seen(out) == (False, True, 3, "old")


def change(out: Path = OUT) -> None:
    """Change each in another way."""
    (out / "new").touch()
    (out / "gone").unlink()
    (out / "grown").write_text("longer")
    (out / "state").rename(out / "before")
    (out / "state").write_text("new")


def check(out: Path = OUT) -> None:
    """Fail unless all four changes show."""
    assert (found := seen(out)) == (True, False, 6, "new"), found


def whole() -> None:
    """Changes names and rotates its log away from home, with a deleted file open and unsynced bytes in a mapping."""
    fill_cache()
    flags = os.O_RDWR | os.O_CREAT  # with O_APPEND, the rotation would bring it home
    log, deleted, mapped = (os.open(name, flags, 0o644) for name in ("build/log", "deleted", "mapped"))
    os.unlink("deleted")
    os.write(deleted, b"home")
    os.ftruncate(mapped, 8)
    memory = mmap.mmap(mapped, 8)
    memory[:4] = b"home"
    print("ready", flush=True)
    until_moved()
    change()
    os.rename("build/log", "build/log.1")
    os.dup2(os.open("build/log", flags, 0o644), log)
    os.write(deleted, b"away")
    memory[4:] = b"away"
    print("changed", flush=True)
    until_moved()
    check()
    os.write(log, b"last")
    assert (Path("build/log").read_text(), Path("build/log.1").read_text()) == ("last", "")
    assert os.pread(deleted, 9, 0) == memory[:] == b"homeaway"


def parent() -> None:
    """Reads the results of a child that has left, and keeps asking for them meanwhile, as make does."""
    fill_cache()
    if not (child := os.fork()):
        until_moved()
        change()
        os._exit(0)
    print("ready", child, flush=True)
    while not os.waitpid(child, os.WNOHANG)[0]:
        (OUT / "new").exists()
        (OUT / "grown").stat()
        time.sleep(0.5)
    check()


End = tuple[Callable[[], object], Callable[[], object]]
"""How one side sends a message, and how it awaits one."""


def _ends(way: str) -> Callable[[bool], End]:
    """Connect a parent with its future child; the result gives the child's end or the parent's."""
    if way == "semaphore":
        to_parent, to_child = (multiprocessing.get_context("fork").Semaphore(0) for _ in range(2))
        return lambda child: (to_parent.release, to_child.acquire) if child else (to_child.release, to_parent.acquire)
    if way == "socket":
        near, far = (one.detach() for one in socket.socketpair())
        of_parent, of_child = (near, near), (far, far)
    else:
        up, down = os.pipe(), os.pipe()
        of_parent, of_child = (up[0], down[1]), (down[0], up[1])

    def end(child: bool) -> End:
        (into, out), others = (of_child, of_parent) if child else (of_parent, of_child)
        for fd in set(others):
            os.close(fd)
        if child and way == "output":
            into, out = os.dup2(into, 0), os.dup2(out, 1)
            for fd in of_child:
                os.close(fd)
        return lambda: os.write(out, b"."), lambda: os.read(into, 1) or sys.exit("Error: the other side has ended")

    return end


def talks(way: str) -> None:
    """A parent and its child take turns to change files, and tell each other by a pipe, socket, semaphore or output."""
    inputs, results, last = (Path("..", f"{Path.cwd().name}-{name}") for name in ("inputs", "results", "last"))
    for place in (inputs, results, last):  # no watch of the job's covers these
        fill_cache(place)
    ends = _ends(way)
    if not (child := os.fork()):
        _answers(*ends(True), inputs, results, last, follows=way != "output")
        os._exit(0)
    send, receive = ends(False)
    print("ready", child, flush=True)
    tasks = os.open(inputs / "tasks", os.O_WRONLY | os.O_CREAT, 0o600)
    send()
    receive()
    change(inputs)
    seen(results)
    for count in range(1, 4):
        os.write(tasks, b"t")
        send()
        receive()
        check(results)
        assert (results / "log").stat().st_size == count
    assert (results / "log").read_bytes() == b"rrr"
    seen(last)
    send()
    receive()
    check(last)
    assert not os.wait()[1]


def _answers(
    send: Callable[[], object], receive: Callable[[], object], inputs: Path, results: Path, last: Path, follows: bool
) -> None:
    """Neither side closes the file that it adds to.  `follows`: the child also keeps the parent's open."""
    until_moved()
    receive()
    assert seen(inputs) == seen(inputs) == (False, True, 3, "old")
    tasks = os.open(inputs / "tasks", os.O_RDONLY)
    assert not os.read(tasks, 9)
    send()
    receive()
    change(results)
    log = os.open(results / "log", os.O_WRONLY | os.O_CREAT, 0o600)
    for count in range(1, 4):
        assert not follows or os.read(tasks, 9) == b"t"
        assert (inputs / "tasks").stat().st_size == count
        check(inputs)
        os.write(log, b"r")
        send()
        receive()
    change(last)
    send()  # and its end follows at once


def restarted() -> None:
    """Has a deleted file open at its checkpoint, and closes it when it finds the file "close"."""
    deleted = os.open("deleted", os.O_RDWR | os.O_CREAT, 0o600)
    os.unlink("deleted")
    os.write(deleted, b"kept")
    print("ready", flush=True)
    while "close" not in os.listdir():
        time.sleep(0.5)
    assert os.pread(deleted, 9, 0) == b"kept"
    os.close(deleted)
    print("closed", flush=True)
    while "end" not in os.listdir():
        time.sleep(0.5)


def holder() -> None:
    """Its child has one deleted file open and another mapped, and checks both when it finds the file "end"."""
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    opened = os.open("opened", os.O_RDWR | os.O_CREAT, 0o600)
    os.write(opened, b"kept")
    Path("library").write_bytes(next(Path("/usr/lib").glob("*/libz.so.1")).read_bytes())
    library = ctypes.CDLL("./library")
    os.unlink("opened")
    os.unlink("library")
    print("ready", os.getpid(), flush=True)
    while "end" not in os.listdir():
        time.sleep(0.5)
    os.pwrite(opened, b"!", 4)
    os.fsync(opened)
    assert os.pread(opened, 9, 0) == b"kept!"
    assert library.adler32(1, b"a", 1) == 0x620062
    os.rename("end", "right")


def appends() -> None:
    """Adds a line to its log when it finds the file "write", and checks the log when it finds "end"."""
    log = os.open("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    for said, awaited in (("ready", "write"), ("written", "end")):
        os.write(log, f"{said}\n".encode())
        os.fsync(log)
        print(said, flush=True)
        while awaited not in os.listdir():
            time.sleep(0.5)
    assert Path("log").read_text() == "ready\nwritten\n"


if __name__ == "__main__":
    programs: tuple[Callable[..., None], ...] = (whole, parent, talks, restarted, holder, appends)
    {one.__name__: one for one in programs}[sys.argv[1]](*sys.argv[2:])
    print("right")
