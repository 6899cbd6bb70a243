"""What is kept or read for many jobs and many readers stays within bounds."""

import os
import subprocess
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.capture.temp_files.home_search import closed_to_us
from omcore.common.paths import ASIDE, Paths
from omcore.host.sensors import job_trees
from omcore.pods.home_network import orders, relays
from omcore.setup.local.doctor import aside_lines
from omcore.types import Account
from omview.cli.classic import hpc_fuse
from tests.support.systemkit import as_child
from tests.support.waiting import wait_for


def test_a_sleeping_job_is_read_again_as_soon_as_it_forks(monkeypatch):
    monkeypatch.setattr(job_trees, "FEW_JOBS", 0)
    trees = job_trees.JobTrees()
    script = "read word; sh -c 'echo $$; read word'; :"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as job:
        wait_for(lambda: trees.update([job.pid]) or trees.sleeps(job.pid))
        job.stdin.write(b"\n")
        child = int(job.stdout.readline())
        wait_for(lambda: b") S " in Path(f"/proc/{job.pid}/stat").read_bytes())
        trees.update([job.pid])
        assert (trees.pids(job.pid), trees.sleeps(job.pid)) == ([job.pid, child], False)


async def test_the_relays_log_is_rotated(tmp_path):
    (tmp_path / "relay.log").write_bytes(bytes(relays.LOG_BYTES) + b"last")
    await relays.Relays(tmp_path).tell(0, orders.Settle("job", "node"))
    assert (tmp_path / "relay.log").read_bytes() == b""
    assert (tmp_path / "relay.log.1").read_bytes() == bytes(relays.LOG_BYTES - 4) + b"last"


def test_the_doctor_says_how_much_is_set_aside(tmp_path):
    paths = Paths(*(tmp_path / name for name in "abcde"))
    assert not list(aside_lines(paths))
    (paths.state / ASIDE / "job").mkdir(parents=True)
    (paths.state / ASIDE / "job/log").write_bytes(bytes(3 << 20))
    assert ["3 MiB" in line.text for line in aside_lines(paths)] == [True]


@pytest.mark.parametrize(("other", "questions"), [(0, 12), (1, 3)])
def test_other_readers_of_proc_hpc_share_one_answer_a_second(monkeypatch, other, questions):
    files, asked = hpc_fuse.HpcFileSystem(Path(), lambda: (os.getuid() + other, 0, 0), print), []
    files._ask = lambda act: asked.append(act) or SimpleNamespace(view=SimpleNamespace(nodes=()))
    for step in range(12):
        monkeypatch.setattr(hpc_fuse, "time", SimpleNamespace(monotonic=lambda step=step: step * 0.3))
        files.readdir("/nodes", 0)
    assert len(asked) == questions


@pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")
def test_only_directories_that_can_hold_nothing_of_the_job_are_skipped():
    made = "umask 022; chmod 755 .; for d in closed open deep ours; do mkdir -p $d/a; touch $d/a/b; done"
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        subprocess.run(["sh", "-ec", f"{made}; chmod 777 open deep/a; chown 61240 ours/a/b"], cwd=top, check=True)

        def look():
            assert closed_to_us("", top) == [f"{top}/closed"]

        assert as_child(Account(61240, 61240), look) == 0
