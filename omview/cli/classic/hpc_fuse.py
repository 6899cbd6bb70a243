"""/proc/hpc as a FUSE file system.  libfuse calls each method in a thread of its own; errors are OSError."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import os
import stat
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from omcore.client import Client, connect
from omcore.errors import MigrationError, OmError, UsageError
from omcore.protocol.requests import Local
from omview.cli.classic import hpc_files as files
from omview.cli.classic.arguments import Misuse, is_number

ANSWER_S = 3.0
"""The engine is considered dead if it does not answer within this time."""
SHARED_S = 0.02
"""Reads within this time share one answer: `grep . nodes/*/load` would ask thousands of times."""
OTHERS_S = 1.0
"""`SHARED_S` for users other than the mounting user. The engine cannot charge their requests to them."""
DIRECTORY = stat.S_IFDIR | 0o555


class HpcFileSystem:
    """File system operations for mfusepy. `caller` returns the caller's uid, gid and PID; `mounted` is called once."""

    use_ns = True

    def __init__(self, socket: Path, caller: Callable[[], tuple[int, int, int]], mounted: Callable[[], None]) -> None:
        self._socket = socket
        self._caller = caller
        self._mounted = mounted
        self._answers: dict[bool, tuple[float, Local]] = {}
        self._others = threading.Lock()
        self._nodes: dict[str, None] = {}
        self._handles = itertools.count(1)
        self._contents: dict[int, bytes] = {}

    def init(self, path: str) -> None:
        self._mounted()

    def getattr(self, path: str, handle: int | None = None) -> dict[str, int]:
        times = dict.fromkeys(("st_atime", "st_mtime", "st_ctime"), time.time_ns())
        return {"st_mode": self._mode(path), "st_nlink": 1, "st_uid": os.getuid(), "st_gid": os.getgid(), **times}

    def readdir(self, path: str, handle: int) -> list[str]:
        if path == "/":
            return [".", "..", "admin", "nodes", *filter(self._is_process, os.listdir("/proc"))]
        return [".", "..", *(self._numbers() if path == "/nodes" else _files_in(path))]

    def open(self, path: str, flags: int) -> int:
        access = {os.O_RDONLY: stat.S_IRUSR, os.O_WRONLY: stat.S_IWUSR}.get(flags & os.O_ACCMODE, 0o600)
        if access & ~self._mode(path):  # the kernel skips this check for root
            raise OSError(errno.EACCES, path)
        if access & stat.S_IWUSR and not self._is_owner():
            raise OSError(errno.EACCES, path)
        return next(self._handles)

    def create(self, path: str, mode: int, flags: object = None) -> int:
        raise OSError(errno.EACCES, path)

    def truncate(self, path: str, length: int, handle: int | None = None) -> None:
        """Accept and ignore truncation, so that the shell's `>` works."""

    def release(self, path: str, handle: int) -> None:
        self._contents.pop(handle, None)

    def read(self, path: str, size: int, offset: int, handle: int) -> bytes:
        if not offset or handle not in self._contents:  # keep the value consistent across partial reads
            text = str(self._value(path))
            self._contents[handle] = f"{text}\n".encode(errors="replace") if text else b""
        return self._contents[handle][offset : offset + size]

    def write(self, path: str, data: bytes, offset: int, handle: int) -> int:
        _, folder, name = path.split("/")
        word, writer = data.decode(errors="replace").strip(), self._caller()[2]
        if offset and not word:  # a trailing newline, written separately
            return len(data)
        if folder == "admin":
            self._ask(lambda client: files.write_admin(client, name, word))
        elif name == "lock":
            self._ask(lambda client: files.write_lock(client, int(folder), word))
        else:
            self._ask(lambda client: files.write_goto(client, int(folder), word, writer))
        self._answers.clear()
        return len(data)

    def _value(self, path: str) -> object:
        *_, folder, name = path.split("/")
        if path.startswith("/nodes/"):
            try:
                return files.node_value(self._local(), folder, name)
            except UsageError as error:
                raise OSError(errno.ENOENT, path) from error
        if folder == "admin":
            return files.admin_value(self._local(), name)
        if name == "cantmove":
            return self._ask(lambda client: files.cantmove(client, int(folder)))
        return files.process_value(self._local(jobs=True), int(folder), name)

    def _mode(self, path: str) -> int:
        """Return the mode of a path. Known paths need no request, since the caller may be the engine itself."""
        folder, _, name = path.rpartition("/")
        if not folder and (name in ("", "admin", "nodes") or self._is_process(name)):
            return DIRECTORY
        if folder == "/nodes" and (name in self._nodes or name in self._numbers()):
            return DIRECTORY
        if folder not in ("", "/nodes") and self._mode(folder) and name in _files_in(folder):
            return stat.S_IFREG | _files_in(folder)[name]
        raise OSError(errno.ENOENT, path)

    def _is_owner(self) -> bool:
        """Return True if the caller is the mounting user and outside any pod. Jobs must not reach the engine here."""
        uid, _, pid = self._caller()
        with contextlib.suppress(OSError):
            return uid == os.getuid() and os.readlink(f"/proc/{pid}/ns/pid") == os.readlink("/proc/self/ns/pid")
        return False

    def _is_process(self, name: str) -> bool:
        return is_number(name) and os.path.exists(f"/proc/{name}") and self._is_owner()

    def _numbers(self) -> dict[str, None]:
        self._nodes = dict.fromkeys(str(node.number) for node in self._local().view.nodes)
        return self._nodes

    def _local(self, jobs: bool = False) -> Local:
        if self._caller()[0] == os.getuid():
            return self._answer(jobs, SHARED_S)
        with self._others:
            return self._answer(jobs, OTHERS_S)

    def _answer(self, jobs: bool, kept_s: float) -> Local:
        known = self._answers.get(jobs)
        if known is None or time.monotonic() - known[0] > kept_s:
            answer = self._ask(lambda client: client.local(jobs))
            known = self._answers[jobs] = time.monotonic(), answer
        return known[1]

    def _ask[T](self, act: Callable[[Client], Awaitable[T]]) -> T:
        try:
            return asyncio.run(_while_alive(self._socket, act))
        except (UsageError, Misuse) as error:
            raise OSError(errno.EINVAL, str(error)) from error
        except MigrationError as error:
            raise OSError(errno.EPERM, error.text) from error
        except (OmError, TimeoutError) as error:
            raise OSError(errno.EIO, str(error)) from error


def _files_in(folder: str) -> dict[str, int]:
    if folder.startswith("/nodes/"):
        return files.NODE_FILES
    return files.ADMIN_FILES if folder == "/admin" else files.PROCESS_FILES


async def _while_alive[T](socket: Path, act: Callable[[Client], Awaitable[T]]) -> T:
    """Wait for `act`, which may be a long move, as long as the engine answers; raises TimeoutError."""
    async with asyncio.timeout(ANSWER_S):
        client = await connect(socket)
    async with client:
        work = asyncio.ensure_future(act(client))
        while not (await asyncio.wait({work}, timeout=1.0))[0]:
            async with asyncio.timeout(ANSWER_S):
                await client.local()
        return work.result()
