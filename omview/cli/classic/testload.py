"""`mostestload`: a program that computes, holds memory and uses a file, to watch it being moved."""

from __future__ import annotations

import math
import os
import random
import tempfile
import time
import zlib
from collections.abc import Callable

from omcore.errors import OmError
from omview.cli.classic.arguments import number, options


def mostestload(words: list[str]) -> None:
    """Work for -t seconds, for --cpu seconds of CPU time, or until ^C; fail if the memory changes meanwhile."""
    given = options(words, "t:m:", "cpu=", "read", "write", "iosize=")
    wall_s, cpu_s = (number(given[option], option) if option in given else math.inf for option in ("-t", "--cpu"))
    megabytes = number(given.get("-m", "1"), "-m", 1, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20)
    block = bytes(number(given.get("--iosize", "4"), "--iosize", 1, 1 << 16) << 10)
    try:
        memory = [random.randbytes(1 << 20) for _ in range(megabytes)]
        if given.keys() & {"--read", "--write"}:
            with tempfile.NamedTemporaryFile(prefix="mostestload-", buffering=0) as file:
                file.write(block)

                def use_file() -> None:
                    if "--write" in given:
                        os.pwrite(file.fileno(), block, 0)
                    if "--read" in given:
                        os.pread(file.fileno(), len(block), 0)

                _work(memory, wall_s, cpu_s, use_file)
        else:
            _work(memory, wall_s, cpu_s, lambda: None)
    except MemoryError:
        raise OmError(f"There is no room for {megabytes} MB.", "Give a smaller -m.") from None
    except OSError as error:
        raise OmError(f"The test file cannot be used: {error.strerror}.", "Set TMPDIR to another disk.") from error


def _work(memory: list[bytes], wall_s: float, cpu_s: float, between: Callable[[], None]) -> None:
    sums = [zlib.crc32(piece) for piece in memory]
    began, used_s, done = time.monotonic(), 0.0, 0
    while time.monotonic() - began < wall_s and used_s < cpu_s:
        before, at = time.process_time(), done % len(memory)
        if zlib.crc32(memory[at]) != sums[at]:
            raise OmError(f"Megabyte {at} of the memory has changed.", "Please report it, with: omview version")
        between()
        used_s += max(0.0, time.process_time() - before)  # this clock restarts after a move
        done += 1
    print(f"{done} MB checked in {time.monotonic() - began:.1f} s, {used_s:.1f} s of CPU time")
