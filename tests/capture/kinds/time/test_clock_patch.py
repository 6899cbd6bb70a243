"""A wrong patch is found by the check and rolled back."""

import os
import subprocess
import sys

import msgspec
import pytest

from omcore.capture import pod_processes
from omcore.capture.compare import clock_patch
from omcore.capture.kinds.time.cpu import patch, sites
from omcore.capture.tracing import stops
from omcore.host.linux import procfs
from tests.shim.kit import ON_X86

pytestmark = [pytest.mark.io, ON_X86]
READER = "import os, time\nprint(flush=True), input(), os.times(), time.process_time(), os.system('true')"


@pytest.fixture
def stopped():
    with subprocess.Popen([sys.executable, "-c", READER], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        stops.stop_and_wait([process.pid])
        yield process.pid
        os.kill(process.pid, pod_processes.SIGCONT)
        process.communicate(b"\n")
    assert process.returncode == 0


def library_of(pid):
    mappings = (one for one in procfs.maps(pid) if "/libc.so" in one.path or "/ld-" in one.path)
    return [pod_processes.peek(pid, one.start, one.size) for one in mappings if one.permissions in ("r-xp", "r--p")]


def test_a_patched_process_runs_on_without_a_table(stopped):
    before = library_of(stopped)
    assert patch.install(stopped, {}, [], clock_patch.watch) == patch.place_in(stopped) != 0
    assert library_of(stopped) != before


@pytest.mark.parametrize("field", ["address", "back", "number"])
def test_a_wrong_patch_is_taken_back(stopped, monkeypatch, field):
    before, right = library_of(stopped), sites.of_function

    def wrong(*arguments):
        return [msgspec.structs.replace(one, **{field: getattr(one, field) + 1}) for one in right(*arguments)]

    monkeypatch.setattr(sites, "of_function", wrong)
    with pytest.raises(patch.Unknown, match="rolled back"):
        patch.install(stopped, {}, [], clock_patch.watch)
    assert (library_of(stopped), patch.place_in(stopped)) == (before, 0)
