"""What a job shares with another program keeps it on its node, or is named as a loss."""

import asyncio
import os
import subprocess
import sys
import tempfile
from io import FileIO

import pytest

from omcore.capture.compare import descriptors
from omcore.host.linux import kernel
from omcore.host.linux.proc import lock_rows
from omcore.preflight.findings import examine
from tests.support.pods.kit import CRIU, home
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize(("job_has", "other_has", "stays"), [("<", "ab", True), (">>", "rb", True), ("<", "rb", False)])
async def test_a_writer_keeps_the_job_here(tmp_path, job_has, other_has, stays):
    (file := tmp_path / "common").touch()
    async with home() as here:
        job = await here.start(["sh", "-c", f"exec 3{job_has}{file}; sleep 600 & echo up; read x"])
        await job.sink.until(job.sink.out)
        with FileIO(file, other_has):
            assert "deleted_shared" not in examine(job.pod.root_pid).holds
            file.unlink()
            assert (str(os.getpid()) in str(examine(job.pod.root_pid).holds.get("deleted_shared"))) == stays
        assert "deleted_shared" not in examine(job.pod.root_pid).holds


@pytest.mark.parametrize(("other_has", "named"), [("ab", True), ("rb", False)])
async def test_a_writer_of_a_file_in_tmp_is_named(other_has, named):
    async with home() as here:
        with tempfile.NamedTemporaryFile(dir="/tmp") as made, FileIO(made.name, other_has):
            made.file.close()
            job = await here.start(["sh", "-c", f"exec 3<>{made.name}; echo up; read x"])
            await job.sink.until(job.sink.out)
            assert (str(os.getpid()) in str(examine(job.pod.root_pid).shared_temporary)) == named


@pytest.mark.skipif(kernel.VERSION < (5, 13), reason="this kernel lists only the first process that waits for a lock")
@pytest.mark.parametrize("call", ["flock", "lockf"])
async def test_a_lock_that_another_waits_for_keeps_the_job_here(tmp_path, call):
    (file := tmp_path / "lock").touch()
    lock = f"f = open('{file}', 'w'); fcntl.{call}(f, fcntl.LOCK_EX); input()"

    def waiting():
        return sum(row[1] == "->" and row[6].endswith(f":{file.stat().st_ino}") for row in lock_rows())

    async with home() as here:
        job = await here.start([sys.executable, "-c", f"import fcntl, os; os.fork(); {lock}"])
        wait_for(lambda: waiting() == 1)
        assert "lock_awaited" not in examine(job.pod.root_pid).holds
        other = await asyncio.create_subprocess_exec(sys.executable, "-c", f"import fcntl; {lock}")
        try:
            wait_for(lambda: waiting() == 2)
            assert str(other.pid) in str(examine(job.pod.root_pid).holds["lock_awaited"])
        finally:
            other.kill()
            await other.wait()


async def _refusals(pipe, job_has, others_name):
    """Those about pipes while this process has the pipe open too, and afterwards."""
    async with home() as here:
        with FileIO(others_name, "r+b"):
            job = await here.start(["sh", "-c", f"exec 3{job_has}{pipe}; sleep 600 & echo up; read x"])
            await job.sink.until(job.sink.out)
            shared = examine(job.pod.root_pid)
        return [found.holds.keys() & {"pipe_shared", "pipe_end"} for found in (shared, examine(job.pod.root_pid))]


@pytest.mark.parametrize("job_has", ["<", ">", "<>"])
async def test_a_named_pipe_to_the_outside_keeps_the_job_here(tmp_path, job_has):
    os.mkfifo(pipe := tmp_path / "pipe")
    assert await _refusals(pipe, job_has, pipe) == [{"pipe_shared"}, set()]


@pytest.mark.parametrize("job_has", ["<", ">"])
async def test_the_pipe_tells_of_an_end_that_cannot_be_seen(tmp_path, job_has):
    os.mkfifo(pipe := tmp_path / "pipe")
    os.link(pipe, tmp_path / "other name")
    assert await _refusals(pipe, job_has, tmp_path / "other name") == [{"pipe_end"}, set()]


def test_the_comparison_sees_the_other_end_of_a_named_pipe(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, pass_fds=[reader]) as cat:
        os.close(reader)
        cat.stdin.write(b"x")
        cat.stdout.read(1)

        def other_end():
            return descriptors.look({cat.pid: []}, of_copy=False)[cat.pid][str(reader)]["other end"]

        assert other_end() == "not opened yet"
        with FileIO(pipe, "wb"):
            assert other_end() == "open"
        assert other_end() == "closed"
