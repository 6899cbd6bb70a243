"""Threads that waited when their image was made wait on."""

from __future__ import annotations

import os
import platform
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import astuple

from omcore.capture.clocks import Clock
from omcore.capture.tracing import interrupted_calls
from omcore.host.linux import procfs
from tests.support.capturekit import encode
from tests.support.waiting import wait_for

pytestmark = pytest.mark.io

EINTR, PAUSE, POLL, FORK, FOREVER = 2**64 - 4, 34, 7, 57, 2**32 - 1


def core(ax: int, asked: int, dx: int, rewound: bool = False) -> bytes:
    """An image of a thread as CRIU writes it, with the registers that count."""
    values = {10: 1, 11: ax, 12: 0x7F00_0000_0080, 13: dx, 16: asked, 17: 0x7F00_0000_0080 - 2 * rewound, 18: 51}
    message = encode({1: 1, 2: {1: 5, 2: values}, 3: {1: 1}})
    return bytes(8) + len(message).to_bytes(4, "little") + message


def noted(data: bytes, place: Path) -> list[list[int]]:
    (place / f"core-{os.getpid()}.img").write_bytes(data)
    fd, waits = os.open(place, os.O_RDONLY | os.O_DIRECTORY), interrupted_calls.Waits()
    try:
        return [list(astuple(row)[2:]) for row in waits.save(interrupted_calls.note(fd, waits))]
    finally:
        os.close(fd)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="registers of x86-64")
def test_only_calls_that_the_dump_interrupted_are_noted(tmp_path: Path) -> None:
    assert noted(core(EINTR, POLL, FOREVER), tmp_path) == [[POLL, 0, 0, FOREVER, 0]]
    assert noted(core(PAUSE, PAUSE, 0, rewound=True), tmp_path) == [[PAUSE, 0, 0, 0, 0]]
    about_to_call = core(PAUSE, 2**64 - 1, 0, rewound=True)
    for other in (core(EINTR, PAUSE, 0), core(1, POLL, FOREVER), core(FORK, FORK, 0, rewound=True), about_to_call):
        assert noted(other, tmp_path) == []


POLLING = """
import ctypes, os, struct
asked = ctypes.create_string_buffer(struct.pack("ihh", 0, 1, 0))
while os.write(1, b".") and ctypes.CDLL(None).poll(asked, 1, 10**6) and os.read(0, 1) == b"a":
    pass
os.write(1, b".")
while True:
    pass
"""
"""Makes the same poll() again for each "a" that it reads, and computes after any other byte."""


@pytest.fixture
def polling() -> Iterator[subprocess.Popen[bytes]]:
    if platform.machine() != "x86_64":
        pytest.skip("calls of x86-64")
    with subprocess.Popen([sys.executable, "-c", POLLING], stdin=-1, stdout=-1, bufsize=0) as process:
        try:
            tell(process, b"")
            yield process
        finally:
            process.kill()


def tell(process: subprocess.Popen[bytes], key: bytes) -> None:
    assert process.stdin
    assert process.stdout
    process.stdin.write(key)
    assert select.select([process.stdout], [], [], 30)[0]
    process.stdout.read(1)
    wait_for(lambda: key == b"c" or Path(f"/proc/{process.pid}/syscall").read_text().startswith(f"{POLL} "))


def test_a_thread_that_is_runnable_at_the_second_look_keeps_its_call(polling: subprocess.Popen[bytes]) -> None:
    first = interrupted_calls.Waits([polling.pid], Clock(0, 0))
    tell(polling, b"c")
    second = interrupted_calls.Waits([polling.pid], Clock(0, 0), first)
    assert second.save([polling.pid]) == first.save([polling.pid])


@pytest.mark.parametrize("anew", [False, True])
def test_a_call_made_anew_does_not_inherit_a_deadline(polling: subprocess.Popen[bytes], anew: bool) -> None:
    waits = interrupted_calls.Waits([polling.pid], Clock(0, 0))
    ((_, _, number, *arguments),) = map(astuple, waits.save([polling.pid]))
    if anew:
        tell(polling, b"a")
    polling.send_signal(signal.SIGSTOP)
    wait_for(lambda: procfs.state(polling.pid) == "T" and interrupted_calls._call_of(polling.pid) is not None)
    waits.confirm()
    assert waits.timed(polling.pid, number, arguments) != anew
