"""CPU clocks continue in programs that read them all the time, whichever glibc they have."""

import platform
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.pods.kit import CRIU, home
from tests.support.scenes.carried import says

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None or not shutil.which("gcc"), reason="no CRIU or no compiler"),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 is patched"),
]
NEWER = Path.home() / ".local/share/omview/criu/root/usr/lib/x86_64-linux-gnu"  # CRIU's own libraries


@pytest.fixture(params=["shared", *(pytest.param(one, marks=pytest.mark.long) for one in ("static", "newer"))])
def reader(request, tmp_path):
    program, source = str(tmp_path / "reader"), Path(__file__).with_name("cpu_reader.c")
    flags = ["-static", "-s"] if request.param == "static" else []
    subprocess.run(["gcc", "-O1", "-pthread", *flags, "-o", program, source], check=True)
    if request.param != "newer":
        return [program]
    if not NEWER.exists():
        pytest.skip("no second glibc")
    loader = shutil.copy(NEWER / "ld-linux-x86-64.so.2", tmp_path)  # CRIU cannot restore its own loader as a program
    return [loader, "--library-path", str(NEWER), program]


async def test_no_clock_goes_back_and_a_waiting_parent_gets_all_of_its_childs_time(reader):
    async with home() as here:
        job = await here.start(reader)
        await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
        for count in range(2, 5):
            await job.hop()
            assert await says(job, count) == "there"
        job.eof()
        assert await job.sink.status() == 0, job.sink.out("err")
        assert job.sink.out().splitlines()[-1] == b"fell 0, tenths 2, cancelled 1"
