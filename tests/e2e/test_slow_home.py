"""A command finds a job whose home is slow to answer."""

import subprocess
import sys

import psutil
import pytest

from omcore.setup import lab
from tests.support.lab.cluster import SECONDS, finish

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

LOOKS = """
import asyncio
from omcore.client import connect
from omview.cli.connect import first_view, view_with

async def main():
    async with await connect() as client:
        print(flush=True)
        input()
        other = asyncio.create_task(client.snapshot())  # its question to the home is still open below
        waiting = asyncio.create_task(view_with(client, "slow-home"))
        for _ in range(2):
            quick = await first_view(client)
        print(any(job.name == "slow-home" for job in quick.jobs), flush=True)
        print(any(job.name == "slow-home" for job in (await waiting).jobs))
        await other

asyncio.run(main())
"""


def test_a_job_that_the_quick_view_lacks_is_waited_for(cluster):
    job = cluster.ticker("slow-home")
    host = next(one for one in lab.status(cluster.name).hosts if one.name == "node1")
    engines = [one for one in psutil.Process(host.pid).children() if one.cmdline()[-1:] == ["serve"]]
    engines = [one.children()[0] if "engine.supervisor" in one.cmdline() else one for one in engines]
    assert engines
    words = cluster.words("node2", sys.executable, "-c", LOOKS)
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as looking:
        looking.stdout.readline()
        engines[0].suspend()
        try:
            looking.stdin.write(b"\n")
            quick = looking.stdout.readline()
        finally:
            engines[0].resume()
        assert (quick, looking.communicate(timeout=SECONDS)[0]) == (b"False\n", b"True\n")
    cluster.stop("slow-home")
    assert finish(job)[0] == 0
