"""Run by test_python_builds.py, also as an ordinary user with that user's own Python: no pytest in here."""

import asyncio
import functools
import sys
from unittest.mock import patch

from omcore.host.forking.client import OPTIONS, STANDALONE
from tests.support.pods.kit import home
from tests.support.python_builds import removal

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


def _has_said(job, lines):
    return job.sink.out().count(b"\n") == lines


async def pool():
    async with home() as here:
        start = here.path / "standalone.py"
        start.write_text(f"{removal()}import runpy\nrunpy.run_path({str(STANDALONE)!r}, run_name='__main__')\n")
        with (
            patch("omcore.host.forking.client.STANDALONE", start),
            patch("omcore.pods.control.spawn.SHIM", (*OPTIONS, str(start), "shim.main")),
        ):
            job = await here.start([sys.executable, "-c", POOL])
            for lines in (1, 2):  # the second pod comes from the fork server
                job.type(b"\n")
                await job.sink.until(functools.partial(_has_said, job, lines))
                await job.hop()
        job.type(b"\n")
        job.eof()
        assert (await job.sink.status(), job.sink.out()) == (0, b"1 1 1\n2 2 2\n3 3 3\n")


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
