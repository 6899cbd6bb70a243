"""Libraries are reinstalled and the calendar advances between a job's image and its restore."""

import os
import shutil
import subprocess

import pytest

from omcore.capture import criu_images
from omcore.host.linux import procfs
from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

LIBRARIES = """
import ctypes, os, sys
os.chdir(sys.argv[1])
first = ctypes.CDLL("./one.so")
print(flush=True)
input()
print(ctypes.CDLL("./two.so").number(), ctypes.CDLL("./alias.so")._handle == first._handle)
"""
TIMERS = """
import ctypes, signal, time
rt, Times, timers = ctypes.CDLL("librt.so.1"), ctypes.c_long * 4, []
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
seconds, rest = divmod(time.time_ns(), 10**9)
for absolute, *value in (1, seconds + 5 * 3600, 0), (1, seconds + 3600, 0), (0, 3600, (10**9 // 2 - rest) % 10**9):
    timers.append(ctypes.c_void_p())
    assert rt.timer_create(time.CLOCK_REALTIME, None, ctypes.byref(timers[-1])) == 0
    assert rt.timer_settime(timers[-1], absolute, Times(0, 0, *value), None) == 0
print(flush=True)
input()
for timer in timers:
    rt.timer_gettime(timer, left := Times())
    print(round(left[2] / 3600))
print(signal.SIGALRM in signal.sigpending())
"""


def build_library(path, number):
    source = b"int number(void) { return %d; }" % number
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", path], input=source, check=True)


async def output_after(meanwhile, *command):
    """Save a job and end it, call `meanwhile` with the entries of its relay.img, and resume it."""
    async with home() as here:
        job, images = await here.start(command), here.images()
        await job.sink.until(job.sink.out)
        await job.pod.dump(images, 20)
        await job.pod.retire()
        directory = os.open(images, os.O_RDONLY)
        meanwhile(saved := criu_images.read_relay(directory))
        (images / criu_images.RELAY).unlink()
        criu_images.write_relay(directory, saved)
        os.close(directory)
        pod = await here.pod(job.sink)
        await pod.restore(images, 20)
        await job.go_on(pod)
        job.type(b"\n")
        assert await job.sink.status() == 0
        return job.sink.out().decode().split()


@pytest.mark.skipif(not shutil.which("cc"), reason="no compiler")
@pytest.mark.parametrize(
    "case", ["plain", *(pytest.param(one, marks=pytest.mark.long) for one in ("older image", "started by the loader"))]
)
async def test_a_library_with_the_inode_of_a_loaded_one_is_not_taken_for_it(work, case):
    build_library(work / "one.so", 1)
    build_library(work / "new", 2)
    (work / "alias.so").symlink_to("one.so")

    def reinstall(saved):
        (work / "one.so").rename(work / "two.so")
        shutil.copy(work / "two.so", work / "one.so")
        shutil.copyfile(work / "new", work / "two.so")
        if case == "older image":
            del saved["libraries"]

    loader = {one.path for one in procfs.maps("self") if "/ld-" in one.path and case == "started by the loader"}
    assert await output_after(reinstall, *loader, PYTHON, "-c", LIBRARIES, str(work)) == ["2", "True"]


async def test_a_timer_for_a_time_of_day_keeps_it_and_a_timeout_keeps_its_length():
    def two_hours_pass(saved):
        saved["alarms"]["calendar"] -= 2 * 3600 * 10**9

    assert await output_after(two_hours_pass, PYTHON, "-c", TIMERS) == ["3", "0", "1", "True"]
