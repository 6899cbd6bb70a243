"""A reading of /proc that is under way is told from a file that is only kept open."""

import os

import pytest

from omcore.capture.kinds.descriptors import proc_reads
from omcore.host.linux import procfs

pytestmark = pytest.mark.io


def test_only_a_position_that_has_just_changed_holds_a_move_up():
    we = procfs.stats([os.getpid()])
    with open("/proc/meminfo", "rb", buffering=0) as file:
        file.read(10)
        proc_reads.check(we, before := proc_reads.at_rest(we))
        file.read(10)
        with pytest.raises(proc_reads.HalfRead, match="/proc/meminfo"):
            proc_reads.check(we, before)
    proc_reads.check(we, before)
