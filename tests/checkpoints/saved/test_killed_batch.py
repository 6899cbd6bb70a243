"""`omview batch` after a hard kill.  It needs nothing of Slurm for that but the job's number."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0 or os.uname().machine != "x86_64", reason="needs root, and x86-64"),
]

SCRIPT = """
for step in $(seq 8); do
    [ $step != 3 ] || until [ -e ../go ]; do sleep 0.5; done
    [ $step != 7 ] || until [ -e ../end ]; do sleep 0.5; done
    echo $step >>table; mkdir step$step; rm -rf step$((step - 2))
done
"""
ALLOCATION = 'mount -t tmpfs none /dev/shm && ip link set lo up && "$@"; exit $?'


def test_the_next_allocation_undoes_what_the_job_did_after_its_save(work):
    (place := work / "run").mkdir()
    own = "unshare", "--pid", "--net", "--mount-proc", "--kill-child", "sh", "-c", ALLOCATION, "-"
    batch = [*own, Path(sys.executable).with_name("omview"), "batch", "--dir", "saves", "sh", "-ec", SCRIPT]
    how = {"cwd": place, "env": os.environ | {"SLURM_JOB_ID": "1"}, "stdin": subprocess.DEVNULL}
    with subprocess.Popen(batch, **how) as first:
        try:
            wait_for(lambda: (place / "saves/job.omview").exists() and (place / "step2").exists(), 120)
            (work / "go").touch()
            wait_for((place / "step6").exists)
        finally:
            first.kill()
    (place / "neighbour").touch()
    with subprocess.Popen(batch, **how) as second:
        try:
            wait_for(lambda: "resumed" in (place / "saves/log").read_text() or second.poll() is not None, 120)
            (work / "end").touch()
            assert second.wait(120) == 0
        finally:
            second.kill()
    assert (place / "table").read_text().split() == list("12345678")
    assert sorted(os.listdir(place)) == ["neighbour", "saves", "step7", "step8", "table"]
    assert not list(place.rglob(".omview-undo*"))
