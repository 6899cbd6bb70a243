"""When memory runs out, the kernel takes a task that exceeds its reservation before a job that keeps within its own."""

import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.host.linux.proc import tree
from omcore.host.linux.thread_settings import OOM, look
from omcore.jobs.runner.oom_scores import MOST, lift_of, lifted
from tests.support.engines.kit import pair
from tests.support.queuekit import lines, queue, runs
from tests.support.waiting import until

MIB = 1 << 20
GROW = """
import os, signal, sys
name, size, forks = sys.argv[1], int(sys.argv[2]) << 20, sys.argv[3]
at_start = open("/proc/self/oom_score_adj").read()
"before" in forks and os.fork()
memory = b"x" * size
"after" in forks and os.fork()
with open(name, "a") as file: file.write(at_start)
signal.pause()
"""


@given(st.integers(1, 1 << 36), st.integers(0, 1 << 36), st.sampled_from([-100, 0, 100, 200]))
def test_a_task_comes_first_only_beyond_its_reservation(reserved, largest, usual):
    total = 1 << 37
    added = (lifted(usual, lift_of(reserved, largest, total)) - usual) * total / 1000
    assert largest - 2 * total / 1000 <= reserved + added <= max(largest, reserved)


async def grown(at, work, name, size, mem, forks=""):
    command = sys.executable, "-c", GROW, name, str(size), forks
    job = await queue(at, name, *command, cores=0, mem=mem * MIB, cwd=str(work), on="ash")
    await runs(at, job)
    await until(lambda: len(lines(work / name)) == 1 + bool(forks))
    return job


def read(at, job, name="oom_score"):
    return max(int(Path(f"/proc/{pid}/{name}").read_text()) for pid in tree(at.node.jobs.copies[job].root_pid()))


@pytest.mark.criu
@pytest.mark.slow
async def test_the_kernel_ranks_jobs_by_their_excess_also_after_a_move(ash, birch, work):
    await pair(ash, birch)
    usual = int(look(0)[OOM])
    big = await grown(ash, work, "big", 600, mem=700)
    within = await grown(ash, work, "within", 60, mem=100, forks="after")
    greedy = await grown(ash, work, "greedy", 60, mem=100, forks="before")
    await until(lambda: read(ash, greedy, "oom_score_adj") == MOST)
    assert read(ash, within) <= read(ash, big) < read(ash, greedy)
    assert (read(ash, big, "oom_score_adj"), int(lines(work / "greedy")[0]) > usual) == (usual, True)
    assert not [check for check in (await ash.client.plan(within)).checks if "OOM" in check.text]
    assert (await ash.client.migrate(within, "birch")).ok
    await until(lambda: read(birch, within, "oom_score_adj") == usual)
