"""The CPU time of a moved process as others see it: its ancestors, and readers of /proc."""

import sys

import pytest

from tests.shim.kit import ON_X86
from tests.support.engines.kit import meet
from tests.support.pods.kit import home
from tests.support.workers.kit import job, needs_forwarding

pytestmark = [pytest.mark.io, pytest.mark.criu, ON_X86]
TIMED = """
import os, resource, sys, time
def work():
    first = os.readlink("/proc/self/ns/pid")
    print("worker", os.getpid())
    while os.readlink("/proc/self/ns/pid") == first:
        time.sleep(0.01)
    while time.process_time() < 1.2:
        pass
    while not os.path.exists("stop"):
        print("away", os.getpid()), time.sleep(0.05)
def timed(depth):
    if not (child := os.fork()):
        timed(depth - 1) if depth else work()
        os._exit(0)
    if not depth:
        while sum(map(int, open(f"/proc/{child}/stat").read().split()[13:15])) < 110:
            time.sleep(0.05)
        open("stop", "w")
    figures = os.wait4(child, 0)[2][:2], resource.getrusage(-1)[:2], os.times()[2:4]
    print([1.05 < sum(one) < 2 or one for one in figures])
timed(1)
"""
IN_PROC = """
import os, time
def burn():
    while time.process_time() < 0.3:
        pass
def shown():
    user, system, *children = map(int, open("/proc/self/stat").read().split()[13:17])
    return (user + system) / 100, sum(children) / 100
if not (child := os.fork()):
    burn(), os._exit(0)
burn(), os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
for _ in range(2):
    print("up", flush=True), input()
before = shown()
os.wait()
print(abs(before[0] - time.process_time()) < 0.05, before[1] < 0.05, 0.27 < shown()[1] < 0.5)
"""


@needs_forwarding
async def test_the_ancestors_of_a_part_get_the_time_that_it_has_used_elsewhere(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-uc", TIMED) as made:
        await made.send(*await made.workers(), "birch")
        await made.listening
        assert (made.status, made.rest) == (0, ["[True, True, True]"] * 2)


async def test_they_continue_in_proc_where_start_times_are_kept():
    async with home() as here:
        moved = await here.start(["env", "OMVIEW_START_TIMES=1", sys.executable, "-c", IN_PROC])
        for count in (1, 2):
            await moved.sink.until(lambda count=count: moved.sink.out().count(b"up") == count)
            await moved.hop()
            moved.type(b"\n")
        assert await moved.sink.status() == 0
        assert moved.sink.out().endswith(b"True True True\n")
