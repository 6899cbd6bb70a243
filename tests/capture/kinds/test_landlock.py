"""A program that Landlock confines stays, in every way of moving, and one that only could be confined moves."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys

import pytest

from omcore.capture.failures import Refused
from omcore.capture.kind import ProcessTree
from omcore.capture.kinds.process import landlock
from omcore.errors import OmError
from omcore.host.linux import procfs
from omcore.preflight.preflight import examine, judge
from tests.support.adoptkit import CAN_ADOPT
from tests.support.engines.kit import pair
from tests.support.pods.kit import home
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import ways
from tests.support.scenes.sandboxes import CONFINES, is_still_confined

HAS_LANDLOCK = ctypes.CDLL(None).syscall(444, None, 0, 1) > 0
pytestmark = [
    pytest.mark.io,
    pytest.mark.skipif(not HAS_LANDLOCK, reason="the kernel has no Landlock"),
]
WAYS = ("plain", "streamed", "part", "adoption", "saved")
SHORT = {("plain", "main thread"), ("part", "other thread"), ("adoption", "main thread"), ("saved", "no reading")}
CASES = [
    pytest.param(
        way, how, marks=[pytest.mark.shares_engines, *CAN_ADOPT, *[pytest.mark.long] * ((way, how) not in SHORT)]
    )
    for way in WAYS
    for how in ("main thread", "other thread", "no reading")
]


@pytest.mark.parametrize(("way", "how"), CASES)
async def test_a_confined_program_stays(way, how, ash, birch):
    await pair(ash, birch)
    with ways.Way(way, ash, birch).taken():
        async with home() as here:
            job = await here.start([sys.executable, "-c", CONFINES, how])
            await job.sink.until(job.sink.out)
            with pytest.raises(OmError, match="is confined by Landlock"):
                await job._move()
            if way != "adoption":
                assert "landlock" in [check.code for check in judge(examine(job.pid))[1] if check.fatal]
            await is_still_confined(job)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")
def test_root_tells_another_users_confined_process_from_a_free_one():
    words = [sys.executable, "-c", CONFINES, "later, as another user"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        for expectation in (contextlib.nullcontext(), pytest.raises(Refused, match="is confined")):
            child.stdout.readline()
            child.send_signal(signal.SIGSTOP)
            try:
                with expectation:
                    landlock.refuse(ProcessTree(child.pid, False, procfs.stats([child.pid])))
            finally:
                child.send_signal(signal.SIGCONT)
            child.stdin.write(b"\n")
        assert child.stdout.read() == b"confined\n"


@pytest.mark.parametrize("scene", [pytest.param("landlock", marks=AS_USER)])
def test_an_ordinary_users_job_moves_until_it_confines_itself(scene):
    run_as_user("sandboxes", scene)
