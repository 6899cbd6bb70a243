"""Programs for `nfs_scenes.py`.  Each prints "ready", and at its end "right"; it fails if a cache has misled it."""

from __future__ import annotations

import mmap
import os
import sys
import time
from pathlib import Path

OUT = Path("build/deep/out")


def until_moved() -> None:
    """Sleep until this process runs on another machine."""
    here = os.uname().nodename
    while os.uname().nodename == here:
        time.sleep(0.5)


def seen() -> tuple[bool, bool, int, str]:
    """What this node believes of four closed files."""
    return (OUT / "new").exists(), (OUT / "gone").exists(), (OUT / "grown").stat().st_size, (OUT / "state").read_text()


def fill_cache() -> None:
    """Make three of them, and look at all until the answers come from the cache."""
    OUT.mkdir(parents=True)
    for name in ("gone", "grown", "state"):
        (OUT / name).write_text("old")
    assert seen() == seen() == seen() == (False, True, 3, "old")


def change() -> None:
    """Change each in another way."""
    (OUT / "new").touch()
    (OUT / "gone").unlink()
    (OUT / "grown").write_text("longer")
    (OUT / "state").rename(OUT / "before")
    (OUT / "state").write_text("new")


def check() -> None:
    """Fail unless all four changes show."""
    assert (found := seen()) == (True, False, 6, "new"), found


def whole() -> None:
    """Changes names and rotates its log away from home, with a deleted file open and unsynced bytes in a mapping."""
    fill_cache()
    flags = os.O_RDWR | os.O_APPEND | os.O_CREAT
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
    {one.__name__: one for one in (whole, parent, restarted, appends)}[sys.argv[1]]()
    print("right")
