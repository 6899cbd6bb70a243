"""A dump does not need the names link_remap.N, which the dump of another job may hold at the same moment."""

import asyncio
import os
import tempfile
from pathlib import Path

import pytest

from omcore.capture.kinds.memory import nameless
from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

LIKE_SEM_OPEN = """
import ctypes, os, sys
os.chdir(sys.argv[1])
fd = os.open("sem.first", os.O_RDWR | os.O_CREAT)
os.write(fd, b"old")
os.link("sem.first", "sem.name")
os.unlink("sem.first")
if mapped := sys.argv[2] == "mapped":
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    place = libc.mmap(None, 3, 3, 1, fd, ctypes.c_long(0))
    os.close(fd)
print("up", flush=True)
input()
ctypes.memmove(place, b"new", 3) if mapped else os.pwrite(fd, b"new", 0)
"""


@pytest.mark.parametrize("held", ["mapped", "open"])
async def test_a_semaphore_moves_beside_the_links_of_another_dump(held):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:
        named = Path(place, "sem.name")
        theirs = {Path(place, f"link_remap.{number}") for number in range(200)}
        for link in theirs:
            link.touch()
        async with home() as here:
            job = await here.start([PYTHON, "-c", LIKE_SEM_OPEN, place, held])
            await job.sink.until(lambda: job.sink.out() == b"up\n")
            await job.hop()
            job.type(b"\n")
            assert await job.sink.status() == 0
        assert await asyncio.to_thread(named.read_bytes) == b"new"
        assert set(named.parent.glob("link_remap.*")) == theirs


@pytest.mark.parametrize("passing", [".nfs000000000002021600000001", "link_remap.7"])
def test_a_name_that_goes_with_the_original_is_not_another_name(tmp_path, passing):
    with open(tmp_path / passing, "w") as file:
        about = os.fstat(file.fileno())
        assert nameless.name_of(about, str(tmp_path), [os.getpid()]) == ""
        os.link(file.name, tmp_path / "lasting")
        assert nameless.name_of(about, str(tmp_path), [os.getpid()]) == str(tmp_path / "lasting")
