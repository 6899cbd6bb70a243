"""The jobs of a crowded node share a control group for as long as they crowd it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.host.linux.proc import CROWD_GROUP
from omcore.setup import lab
from tests.support.waiting import until

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow, pytest.mark.long]
OMVIEW = str(Path(sys.executable).with_name("omview"))


async def test_they_are_grouped_still_move_and_are_set_free():
    status = lab.up(name := f"crowd-{os.getpid()}", 2, 1.0, varied=True)

    def omview(*words):
        command = [OMVIEW, "lab", "exec", "--name", name, "node1", "--", OMVIEW, *words]
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL, cwd="/", timeout=120)

    def members():
        pids = (group / "cgroup.procs").read_text().split() if group.exists() else ()
        return [Path(f"/proc/{pid}/comm").read_text().strip() for pid in pids]

    try:
        around = [path for path in map(Path, status.hosts[0].cgroup) if (path / "cpu.shares").exists()]
        if not around:
            pytest.skip("a lab's host has such a group only with control groups of version 1")
        group = around[0] / CROWD_GROUP
        omview("node", "node1", "stay", "on")
        omview("node", "node1", "balance", "on")
        omview("run", "--detach", "--name", "many", "--", "sh", "-c", "while :; do :; done & " * 4 + "wait")
        await until(lambda: members() == ["sh"] * 5)
        omview("migrate", "many", "node2")
        omview("kill", "-s", "KILL", "many")
        await until(lambda: not group.exists())
    finally:
        lab.down(name)
