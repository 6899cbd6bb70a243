"""Pods out of the fork server: as those that were started by themselves, and there without it, too."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from omcore.errors import PodError
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodForkServer
from omcore.types import RunSpec
from tests.support.pods.kit import CRIU, LIMIT_S, Sink, home
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.io, pytest.mark.skipif(CRIU is None, reason="there is no CRIU")]
SAY = RunSpec(
    ("sh", "-c", "echo $$; ls /proc | grep -c '^[0-9]'; ls -l /proc/1/fd; read x"), "/", ("PATH=/usr/bin:/bin",)
)


@pytest.fixture
async def fork_server() -> AsyncIterator[PodForkServer]:
    made = PodForkServer()
    yield made
    await asyncio.to_thread(made.close)


def parent(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1])


def childless(pid: int) -> None:
    """Wait until it has none, not even dead ones."""
    wait_for(lambda: not Path(f"/proc/{pid}/task/{pid}/children").read_text())


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may look into a shim")
async def test_pods_of_a_fork_server_share_its_program_and_nothing_else_and_outlive_it(
    fork_server: PodForkServer,
) -> None:
    async with home() as here:
        sinks = [Sink() for _ in range(3)]
        here.pods += await asyncio.gather(*(Pod.create(here.spec(), sink, fork_server) for sink in sinks))
        process = fork_server._client.process
        assert process is not None
        assert {pod.phase for pod in here.pods} == {"empty"}
        spaces = {os.readlink(f"/proc/{pod.shim_pid}/ns/{name}") for pod in here.pods for name in ("pid", "mnt", "ipc")}
        assert len(spaces) == 9
        assert not spaces & {os.readlink(f"/proc/{process.pid}/ns/{name}") for name in ("pid", "mnt", "ipc")}
        await asyncio.to_thread(fork_server.close)
        assert process.returncode == 0
        for pod, sink in zip(here.pods, sinks, strict=True):
            sink.pod = pod
            await pod.start(SAY)
            assert parent(pod.shim_pid) != process.pid
            pod.feed(0, b"\n")
            assert await sink.status() == 0
            first, second = sink.out().split()[:2]
            assert int(first) < 10
            assert int(second) < 8


async def test_a_fork_server_leaves_no_dead_children_and_is_started_again_when_it_died(
    fork_server: PodForkServer,
) -> None:
    async with home() as here:
        here.pods.append(await Pod.create(here.spec(), Sink(), fork_server))
        first = fork_server._client.process
        assert first is not None
        await asyncio.to_thread(childless, first.pid)
        first.kill()
        await asyncio.to_thread(first.wait)
        assert parent(here.pods[0].shim_pid) > 0  # it lives
        here.pods.append(await Pod.create(here.spec(), Sink(), fork_server))
        assert fork_server._client.process is not None
        assert fork_server._client.process.pid != first.pid


async def test_a_pod_is_made_without_a_fork_server_that_ends_just_then(
    fork_server: PodForkServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with home() as here:
        ours, theirs = socket.socketpair()
        theirs.close()  # nobody takes the request
        monkeypatch.setattr(fork_server._client, "fork", lambda *descriptors: ours)
        here.pods.append(await Pod.create(here.spec(), Sink(), fork_server))
        assert here.pods[0].phase == "empty"


async def test_a_fork_server_stays_while_there_are_jobs_and_ends_later(
    fork_server: PodForkServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    fork_server.warm_up()
    monkeypatch.setattr("omcore.pods.control.spawn.KEEP_S", 1000.0)
    fork_server._used_at -= 2000
    for has_jobs in (True, False):
        fork_server.tick(has_jobs)
        assert fork_server._client.is_running()
    fork_server._used_at -= 2000
    fork_server.tick(False)
    assert await asyncio.to_thread(fork_server._client.process.wait, LIMIT_S) == 0


async def test_a_directory_has_one_pod_whoever_makes_it(fork_server: PodForkServer) -> None:
    async with home() as here:
        spec = here.spec()
        here.pods.append(await Pod.create(spec, Sink(), fork_server))
        with pytest.raises(PodError, match="a pod already"):
            await Pod.create(spec, Sink(), fork_server)


async def test_a_fork_server_from_before_the_apparmor_profile_keeps_no_job_from_starting(monkeypatch):
    async with home() as here:
        await here.pod(lambda _: None)
        monkeypatch.setattr(here.fork_server, "make", lambda *_: b"Permission denied: /proc/self/setgroups")
        assert await (await here.start(["true"])).sink.status() == 0
