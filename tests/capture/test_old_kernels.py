"""What omview does in place of what older kernels lack.  `make test-kernels` also runs this on those."""

import os
import shutil
import subprocess
import sys
import time

import pytest

from omcore.errors import CheckpointFailed
from omcore.host.linux import procfs
from omcore.host.linux.kernel import eventfd, rseq
from omcore.preflight.preflight import examine, judge
from omcore.shim import exec
from tests.support.pods.kit import CRIU, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


def test_a_forked_criu_has_become_criu_when_its_pid_is_known(tmp_path):
    """Before its exec it cannot be traced, and a restore is always traced."""
    sleep, images = os.path.realpath(shutil.which("sleep")), os.open(tmp_path, os.O_RDONLY)
    pid = exec.start_criu([sleep, "60"], images, None, first=lambda: time.sleep(0.2))
    try:
        assert os.readlink(f"/proc/{pid}/exe") == sleep
    finally:
        os.kill(pid, 9)
        os.waitpid(pid, 0)
        os.close(images)


@pytest.mark.parametrize("count", [0, 1, 2, 3, 2**64 - 2])
@pytest.mark.parametrize("flags", [0, os.EFD_SEMAPHORE])
def test_an_eventfd_is_tried_out_and_keeps_its_count(count, flags):
    with open(os.eventfd(0, flags), "rb", buffering=0) as file:
        os.eventfd_write(fd := file.fileno(), count)
        info = {name: value for name, value in procfs.fdinfo("self", fd).items() if name != eventfd.FIELD}
        assert eventfd.is_semaphore(fd, info) == bool(flags)
        assert int(procfs.fdinfo("self", fd)["eventfd-count"], 16) == count


SEMAPHORE = """
import os
fd = os.eventfd(3, os.EFD_SEMAPHORE)
print("up", flush=True)
input()
os.set_blocking(fd, False)
print([os.eventfd_read(fd) for _ in range(3)], "count:                0" in open(f"/proc/self/fdinfo/{fd}").read())
"""


async def test_a_semaphore_among_eventfds_is_found_in_the_frozen_job():
    async with home() as here:
        job = await here.start([sys.executable, "-Sc", SEMAPHORE])
        await job.sink.more("out", 3)
        assert {check.code for check in judge(examine(job.pod.root_pid))[1]} & {"event_semaphore", "event_kind_hidden"}
        with pytest.raises(CheckpointFailed, match="eventfd as a semaphore"):
            await job.hop()
        job.type(b"\n")
        assert (await job.sink.status(), job.sink.out()) == (0, b"up\n[1, 1, 1] True\n")


@pytest.mark.parametrize("tunables", ["", "glibc.pthread.rseq=1"])
async def test_a_job_with_restartable_sequences_moves_or_is_refused_beforehand(tunables):
    """Only a job that insists on them has them on a kernel that cannot save them."""
    words = ["env", f"GLIBC_TUNABLES={tunables}"] if tunables else []
    async with home() as here:
        job = await here.start([*words, "sh", "-c", "echo up; read x; echo $x"])
        await job.sink.more("out", 3)
        refused = [check.code for check in judge(examine(job.pod.root_pid))[1] if check.fatal]
        assert refused == (["rseq"] if tunables and not rseq.can_be_saved() else [])
        if not refused:
            await job.hop()
        job.type(b"on\n")
        assert (await job.sink.status(), job.sink.out()) == (0, b"up\non\n")


def test_the_users_own_tunables_stay_and_win():
    rseq.switch_off(environment := {b"GLIBC_TUNABLES": b"glibc.pthread.rseq=1"})
    rseq.switch_off(environment)
    assert environment == {b"GLIBC_TUNABLES": b"glibc.pthread.rseq=0:glibc.pthread.rseq=1"}


NUMBERED = """
import sys
from omcore.capture.kinds.memory import segment_numbers, system_v
segment_numbers._ask_for = lambda *_: False
wanted = [(1000 + at, int(word), 4096 * (1 + at), 0o640) for at, word in enumerate(sys.argv[1:])]
segment_numbers.make(wanted)
assert sorted((one.key, one.id, one.size, one.mode) for one in system_v.segments()) == wanted, system_v.segments()
"""
ROUND = 32768


@pytest.mark.parametrize(
    "numbers",
    [
        [0],
        [5, 0, 1],
        [1, 2, ROUND, ROUND + 3, 7 * ROUND + 63],
        [*range(1, 200, 2), 3 * ROUND + 64, 3 * ROUND + 500],
        [900 * ROUND + 1],
    ],
    ids=["first", "unsorted", "rounds", "large table", "late"],
)
def test_segments_get_their_numbers_without_asking_for_them(numbers):
    words = ["unshare", "--map-root-user", "--ipc", sys.executable, "-c", NUMBERED, *map(str, numbers)]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
