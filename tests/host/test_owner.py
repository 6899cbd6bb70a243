"""Which load of other programs counts as the owner's use of a machine."""

import os

import msgspec
import pytest

from omcore.host.linux.proc import stat
from omcore.host.sensors import owner

PROGRAM = 1 << 23  # above every PID


@pytest.mark.parametrize(
    ("cores", "runnable", "busy"),
    [
        pytest.param(0.3, [0.3], True, id="takes-a-third"),
        pytest.param(0.1, [0.1], False, id="takes-a-tenth"),
        pytest.param(0.05, [1.0], True, id="crowded-by-guests"),
        pytest.param(0.05, [0.0, 1.0], True, id="a-second-thread-is-crowded"),
        pytest.param(0.05, [0.1] * 20, False, id="many-threads-wake-briefly"),
    ],
)
def test_a_program_is_busy_by_what_it_takes_or_waits_for(monkeypatch, cores, runnable, busy):
    found, now = msgspec.structs.replace(stat(os.getpid()), ppid=0), 0.0
    monkeypatch.setattr(owner.procfs, "pids", lambda: [PROGRAM])
    monkeypatch.setattr(owner, "stat", lambda pid: found)
    monkeypatch.setattr(owner, "cpu_ns", lambda pid: int(cores * now * 1e9))
    monkeypatch.setattr(owner, "task_ids", lambda pid: range(len(runnable)))
    monkeypatch.setattr(owner, "run_wait_ns", lambda tid, threads: int(runnable[tid] * now * 1e9))
    monkeypatch.setattr(owner, "desktop_is_used", lambda: False)
    sensor, said = owner.OwnerSensor(idle_s=10, cores=2), []
    monkeypatch.setattr(sensor, "_has_input", lambda: False)
    for _ in range(6):
        now += 0.5
        said.append(sensor.read(now))
    assert (said[0], said[-1]) == ("", "other programs are busy" if busy else "")
