"""An adopted program keeps at its first move what a job keeps at each."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.adoptkit import CAN_ADOPT, Shell, adopted
from tests.support.engines.kit import Engine, pair
from tests.support.pods.kit import PYTHON

pytestmark = [pytest.mark.io, *CAN_ADOPT]


PROGRAM = """
import ctypes, os, select, struct, subprocess, threading
libc = ctypes.CDLL(None)
timer = libc.timerfd_create(1, 0)
libc.timerfd_settime(timer, 0, struct.pack("4q", 0, 1, 0, 1), None)  # whoever asks is told that no time is left
select.select([timer], [], [])
span, rest = struct.pack("qq", 2**63 - 1, 0), ctypes.create_string_buffer(16)
calls = lambda: libc.nanosleep(span, rest), lambda: libc.nanosleep(span, None), lambda: libc.poll(None, 0, 10**6)
threads = [threading.Thread(target=call, daemon=True) for call in calls]
[thread.start() for thread in threads]
print("rea" + "dy", os.getpid(), flush=True)
input()
[os.read(timer, 8) for _ in range(20)]
disks = subprocess.getoutput("ionice")
print("has", *os.sched_getaffinity(0), os.nice(0), disks, sum(thread.is_alive() for thread in threads), "end")
"""


async def test_priorities_timers_and_sleeps_go_along(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    (root / "asks.py").write_text(PROGRAM)
    processor = max(os.sched_getaffinity(0))
    pid = await shell.run(f"taskset -c {processor} nice -n 2 ionice -c 3 {PYTHON} asks.py")
    await adopted(ash, pid, "birch")
    shell.type("\n")
    assert f"has {processor} {min(19, os.nice(0) + 2)} idle 3 end" in await shell.see(r"has .* end")
