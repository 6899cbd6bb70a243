"""A page counts as copied only if the copy is right, also where mremap() has left protection in unwatched memory."""

import contextlib
import os
import subprocess
import sys

import pytest

from omcore.capture.kinds.memory import spans
from omcore.host.linux import written_pages
from omcore.host.linux.thread_hold import ThreadHold
from omcore.shim.ahead.copyable_memory import Mappings
from omcore.shim.ahead.watch import WriteWatch
from tests.support.engines.copy_ahead import MIB, REMAPS

pytestmark = [pytest.mark.io, pytest.mark.skipif(not written_pages.available(), reason="writes cannot be watched")]
PAGE = written_pages.PAGE


@contextlib.contextmanager
def held(pid):
    hold = ThreadHold()
    try:
        hold.take(lambda: [pid])
        yield
    finally:
        hold.release()


def pages(watch, wanted):
    return {at: hash(os.pread(watch.memory, PAGE, at)) for start, end in wanted for at in range(start, end, PAGE)}


@pytest.mark.parametrize("remap", ["move", "join"])
@pytest.mark.parametrize("afterwards", ["", "write", "write round write", "round write round write"])
def test_no_write_is_missed_after_mremap(remap, afterwards):
    with subprocess.Popen([sys.executable, "-c", REMAPS, "16"], stdin=-1, stdout=-1, bufsize=0) as job:
        assert job.stdout.readline() == b"exec\n"
        with held(job.pid):
            watch, copy = WriteWatch(job.pid), {}
        with contextlib.closing(watch):
            for step in ("round", remap, *afterwards.split()):
                if step == "round":
                    with held(job.pid):
                        protected = watch.protect(Mappings(job.pid))
                    copy |= pages(watch, watch.begin_round(protected))
                    watch.end_round([])
                else:
                    job.stdin.write(f"{step}\n".encode())
                    assert job.stdout.readline()
            with held(job.pid):
                skipped = watch.settle()
                outdated = sum(copy[at] != page for at, page in pages(watch, skipped).items())
    assert outdated == 0
    assert spans.size(skipped) >= 16 * MIB
