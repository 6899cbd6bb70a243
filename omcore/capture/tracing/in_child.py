"""Runs a function in a short-lived child, for work that changes namespaces, descriptors or signals."""

from __future__ import annotations

import os
import resource
from collections.abc import Callable, Container
from typing import Any

from omcore.protocol.frames import pack, unpack


def run(work: Callable[[], Any], free: Container[int] = ()) -> Any:
    """Run `work` in a child process and return its result, which must be plain data; raises OSError on failure.

    `free`: descriptor numbers that `work` may overwrite.
    """
    ours, theirs = os.pipe2(os.O_CLOEXEC)
    with open(ours, "rb") as answer:
        try:
            if (child := os.fork()) == 0:
                _serve(work, theirs, free)
        finally:
            os.close(theirs)
        data = answer.read()
    if os.waitpid(child, 0)[1]:
        raise OSError(5, data.decode(errors="replace") or "a helper of the pod was killed")
    return unpack(data)


def clear_of(fd: int, numbers: Container[int]) -> int:
    """Duplicate `fd` until its number is not in `numbers`.  This leaks descriptors, so use it only in the child."""
    while fd in numbers:
        fd = os.dup(fd)
    return fd


def _serve(work: Callable[[], Any], line: int, free: Container[int]) -> None:
    status = 1
    try:
        most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        with open(clear_of(line, free), "wb") as answer:
            try:
                answer.write(pack(work()))
                status = 0
            except (OSError, ValueError) as error:
                answer.write(str(error).encode(errors="replace"))
    finally:
        os._exit(status)
