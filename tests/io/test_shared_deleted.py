"""A job stays while it shares a deleted file with another program, unless both only read."""

import os
from io import FileIO

import pytest

from omcore.checkpoint.findings import examine
from tests.io.podkit import CRIU, home

pytestmark = [pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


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
