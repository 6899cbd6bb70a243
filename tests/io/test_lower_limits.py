"""A node with less memory has lower hard limits, and an ordinary user cannot raise them."""

import os
import resource
import sys

import pytest

from omcore.errors import CopyDiffers
from omcore.host.linux import procfs
from tests.io.podkit import CRIU, home
from tests.io.test_pod_rootless import ROOT
from tests.io.userkit import as_nobody

pytestmark = [pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]
ORDINARY = pytest.mark.skipif(os.geteuid() == 0, reason="root may raise them")


async def moved(place, number, ceiling, *command):
    job = await place.start([*command, "sh", "-c", "echo up; read a"])
    await job.sink.until(job.sink.out)
    pod = await place.pod(job.sink)
    resource.prlimit(pod.shim_pid, number, (ceiling, ceiling))
    await job.move_to(pod)
    return procfs.limits(pod.root_pid)[number][1:]


@ORDINARY
async def test_limits_that_follow_the_memory_sink_and_the_users_own_stay():
    async with home() as place:
        assert await moved(place, resource.RLIMIT_SIGPENDING, 2000) == (2000, 2000)
        assert await moved(place, resource.RLIMIT_NPROC, 2000, "prlimit", "--nproc=900:") == (900, 2000)


@ORDINARY
async def test_a_limit_that_could_end_the_job_rolls_the_move_back():
    async with home() as place:
        with pytest.raises(CopyDiffers, match="limit on file size"):
            await moved(place, resource.RLIMIT_FSIZE, 1 << 30)


@pytest.mark.skipif(os.geteuid() != 0, reason="the tests above have run")
def test_as_an_ordinary_user():
    done = as_nobody([sys.executable, "-m", "pytest", "-p", "no:cacheprovider", __file__], ROOT, 300)
    assert "2 passed" in done.stdout, done.stdout[-4000:]
