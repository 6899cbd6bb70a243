"""A job may have thousands of threads, mappings and sockets."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.host.linux import proc, procfs
from omcore.host.linux.net import socket_state
from omcore.host.sensors.job_trees import JobTrees
from omcore.host.sensors.job_usage import JobMeter
from omcore.host.sensors.task_meter import TaskMeter
from omcore.preflight.findings import examine
from tests.support.engines.copy_ahead import Job
from tests.support.engines.kit import pair, spec
from tests.support.waiting import wait_for
from tools.bench.lab import PROGRAMS

pytestmark = pytest.mark.io


@contextlib.contextmanager
def holding(kind, count):
    words = [sys.executable, PROGRAMS / "hoarder.py", kind, str(count)]
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as job:
        try:
            assert job.stdout.readline() == b"READY\n"
            wait_for(lambda: all(procfs.state(thread) == "S" for thread in procfs.threads(job.pid)))
            yield job.pid
        finally:
            job.kill()


def test_the_kernel_is_asked_once_for_the_peers_of_many_sockets(monkeypatch):
    asked, ask = [], socket_state._diag_all
    monkeypatch.setattr(socket_state, "_diag_all", lambda *words: asked.append(words) or ask(*words))
    with holding("sockets", 600) as pid:
        found = examine(pid)
    assert (len(found.sockets), found.descriptors, len(asked)) == (600, 603, 1)
    assert not any(sock.external for sock in found.sockets)


def test_a_socket_that_connects_after_the_list_has_its_peer():
    peers = socket_state.Peers(1000)
    for _ in ("listed", "later"):
        one, other = socket.socketpair()
        with one, other:
            inodes = [Path(f"/proc/self/fd/{sock.fileno()}").stat().st_ino for sock in (one, other)]
            assert peers.of(inodes[0]) == inodes[1]


def test_mappings_that_are_read_in_pieces_are_all_there():
    def facts(mappings):
        return [(one.start, one.end, one.path, one.flags, one.amount("Size")) for one in mappings]

    with holding("mappings", 3000) as pid:
        whole = facts(procfs.parse_smaps(procfs.read(pid, "smaps")))
        assert facts(procfs.smaps(pid)) == whole
        assert examine(pid).mappings == len(whole) > 3000


def test_sleeping_threads_are_not_read_again(monkeypatch):
    trees, tasks, meter = JobTrees(), TaskMeter(), JobMeter()

    def second(now):
        trees.update([pid])
        tasks.measure(trees.pids(pid), now)
        return meter.update(pid, now, trees.unchanged(pid)).tasks

    with holding("threads", 200) as pid:
        second(0.0)
        second(1.0)
        listed, task_ids = [], proc.task_ids
        monkeypatch.setattr(proc, "task_ids", lambda pid: listed.append(pid) or task_ids(pid))
        assert [second(float(now)) for now in range(2, 22)] == [200] * 20
    assert len(listed) <= 2  # once a minute all is read


@pytest.mark.criu
@pytest.mark.long
async def test_a_job_of_3000_threads_moves_and_its_freeze_is_forecast(ash, birch):
    await pair(ash, birch)
    job = Job(ash, spec("sh", "-c", f"echo exec; exec {sys.executable} {PROGRAMS / 'hoarder.py'} threads 3000"))
    await job.start()
    assert await job.line() == "READY"
    moved = await ash.client.migrate(job.id, "birch")
    assert moved.forecast_freeze_s > 5.0
    assert len(procfs.threads(birch.node.jobs.copies[job.id].root_pid())) == 3000
