"""A node with less memory has lower hard limits, and an ordinary user cannot raise them."""

import os
import resource
import sys

import pytest

from omcore.errors import CopyDiffers
from omcore.host.linux import procfs
from omcore.preflight import priorities
from tests.support.pods.kit import CRIU, home
from tests.support.pods.rootless import ROOT
from tests.support.userkit import as_nobody

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]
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


@pytest.mark.parametrize(
    ("number", "soft", "hard_there", "locked_kib", "refused"),
    [
        (resource.RLIMIT_NPROC, 500_000, 30_000, 0, False),
        (resource.RLIMIT_NPROC, 500_000, 100, 0, True),
        (resource.RLIMIT_SIGPENDING, -1, 30_000, 0, False),
        (resource.RLIMIT_MEMLOCK, -1, 65536, 64, False),
        (resource.RLIMIT_MEMLOCK, -1, 65536, 68, True),
        (14, 95, 0, 0, False),  # real-time priority, which desktops allow
        (resource.RLIMIT_STACK, 8 << 20, 8 << 20, 0, False),
        (resource.RLIMIT_STACK, -1, 8 << 20, 0, True),
        (resource.RLIMIT_FSIZE, -1, -1, 0, False),
    ],
)
def test_what_is_refused_beforehand(monkeypatch, number, soft, hard_there, locked_kib, refused):
    limits = {7: [(number, soft, -1)], "self": [(number, 0, hard_there)]}
    monkeypatch.setattr(procfs, "limits", limits.get)
    priorities.add_limits(needed := {}, 7, "sim 7", {"VmLck": f"{locked_kib} kB"})
    assert [check.fatal for check in priorities.lower_limits(needed.values(), of_root=False)] == [True] * refused


@pytest.mark.skipif(os.geteuid() != 0, reason="the tests above have run")
def test_as_an_ordinary_user():
    done = as_nobody(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-k", "not beforehand", __file__], ROOT, 300
    )
    assert "2 passed" in done.stdout, done.stdout[-4000:]
