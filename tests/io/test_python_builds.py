"""Jobs move when their pods run on a Python that lacks what those of conda and uv lack."""

import pytest

from omcore.host.forking.client import STANDALONE
from tests.io.podkit import CRIU, PYTHON, home
from tests.python_builds import removal

pytestmark = [pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

POOL = """
import mmap, multiprocessing, sys
shared = mmap.mmap(-1, 4096)
def count(place):
    shared[place] += 1
with multiprocessing.get_context("fork").Pool(2) as pool:
    for line in sys.stdin:
        pool.map(count, range(3))
        print(*shared[:3], flush=True)
"""


async def test_a_pool_with_shared_anonymous_memory_moves(tmp_path, monkeypatch):
    start = tmp_path / "standalone.py"
    start.write_text(f"{removal()}import runpy\nrunpy.run_path({str(STANDALONE)!r}, run_name='__main__')\n")
    monkeypatch.setattr("omcore.host.forking.client.STANDALONE", start)
    monkeypatch.setattr("omcore.pods.control.spawn.SHIM", ("-I", "-S", str(start), "shim.main"))
    async with home() as here:
        job = await here.start([PYTHON, "-c", POOL])
        for lines in (1, 2):  # the second pod comes from the fork server
            job.type(b"\n")
            await job.sink.until(lambda: job.sink.out().count(b"\n") == lines)  # noqa: B023
            await job.hop()
        job.type(b"\n")
        job.eof()
        assert (await job.sink.status(), job.sink.out()) == (0, b"1 1 1\n2 2 2\n3 3 3\n")
