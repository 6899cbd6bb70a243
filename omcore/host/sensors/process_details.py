"""Reads the details of one process: environment, files, sockets, limits, control group and threads.

Blocks for a few milliseconds.  Omits what the kernel does not let this user read.  The caller checks permissions.
Descriptors are not asked of psutil, which leaves out pipes and would hang on a file whose server is gone.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator

import psutil

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.host.linux.net.sockets import SocketReader
from omcore.host.linux.proc import read_bytes
from omcore.types import ProcSection

MOST_LINES = 100
MOST_CHARS = 240
MOST_BYTES = 24_000  # of one section: all of them must fit a message between nodes
_SECRET = re.compile(r"pass|secret|token|key|credential|auth|cookie", re.IGNORECASE)
_SOCKET = re.compile(r"socket:\[(\d+)\]")
_LIMIT = re.compile(r" {2,}")


def look_inside(pid: int) -> tuple[ProcSection, ...]:
    """Return the details of a process (files, sockets, limits and so on) as non-empty sections in display order."""
    try:
        process = psutil.Process(pid)
    except psutil.NoSuchProcess:
        return ()
    links = sorted((fd, path) for _, fd, path in procfs.descriptors([pid]))
    found = (
        ("Place", _place(process)),
        ("Files", (f"{fd:>4}  {path}" for fd, path in links if not _SOCKET.fullmatch(path))),
        ("Sockets", _sockets(pid, links)),
        ("Threads", _threads(process)),
        ("Limits", _limits(pid)),
        ("Environment", _environment(process)),
    )
    sections = (_section(title, lines) for title, lines in found)
    return tuple(section for section in sections if section.lines)


def _section(title: str, lines: Iterable[str]) -> ProcSection:
    kept: list[str] = []
    room, count = MOST_BYTES, 0
    with contextlib.suppress(psutil.Error):  # it has ended, or may not be read
        for line in lines:
            count += 1
            line = clean(line, MOST_CHARS)
            room -= len(line.encode(errors="replace"))
            if len(kept) < MOST_LINES and room >= 0:
                kept.append(line)
    return ProcSection(title, tuple(kept), count)


def _place(process: psutil.Process) -> Iterator[str]:
    paths = process.as_dict(["cwd", "exe"])
    for word, path in (("directory", paths["cwd"]), ("program", paths["exe"]), ("root", _root(process.pid))):
        if path:
            yield f"{word:<10} {path}"
    for line in _text(process.pid, "cgroup").splitlines():
        yield f"{'cgroup':<10} {line.split(':', 2)[-1]}"


def _sockets(pid: int, links: list[tuple[int, str]]) -> Iterator[str]:
    inodes = {int(match[1]): (pid, fd, "") for fd, path in links if (match := _SOCKET.fullmatch(path))}
    if not inodes:
        return
    try:
        socks = SocketReader(inodes, {pid}).read()
    except OSError:
        return
    for sock in socks:
        ends = " → ".join(end for end in (sock.local, sock.peer) if end)
        yield " ".join(word for word in (f"{sock.kind:<5}", sock.state, ends) if word)


def _threads(process: psutil.Process) -> Iterator[str]:
    for one in sorted(process.threads()):
        with contextlib.suppress(psutil.NoSuchProcess):
            thread = psutil.Process(one.id)
            yield f"{one.id:>7}  {thread.status():<10} {one.user_time + one.system_time:>9.1f} s  {thread.name()}"


def _limits(pid: int) -> Iterator[str]:
    for line in _text(pid, "limits").splitlines()[1:]:
        name, soft, *rest = _LIMIT.split(line.strip())
        hard, unit = (*rest, "", "")[:2]
        yield f"{name.removeprefix('Max '):<22} {soft}" + (f" (at most {hard})" if hard != soft else "") + f" {unit}"


def _environment(process: psutil.Process) -> Iterator[str]:
    """Return the environment without values that look like secrets, as somebody may look over a shoulder."""
    for name, value in sorted(process.environ().items()):
        yield f"{name}={'(not shown)' if _SECRET.search(name) and value else value}"


def _text(pid: int, name: str) -> str:
    return (read_bytes(f"/proc/{pid}/{name}", 1 << 17) or b"").decode(errors="replace")


def _root(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/root")
    except OSError:
        return ""
