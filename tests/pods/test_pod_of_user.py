"""Jobs of other users in pods that a helper made: they keep who they are, and no CRIU runs as root."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from omcore.setup.lab import namespaces as ns
from omcore.types import Account
from tests.support.pods.kit import CRIU
from tests.support.userkit import HomeOfUser

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(os.geteuid() != 0, reason="becomes other users"),
]

SYSTEM_PYTHON = "/usr/bin/python3"
ANA = Account(61234, 61235, (61235, 61240, 61241))
ASK_WHO = (
    "for i in 1 2 3; do grep -E '^(Uid|Gid|Groups|Cap|NoNew)' /proc/self/status | tr '\\n' ' '; echo; read x; done"
)


WAITS_S = 0.7
CLOCKS = f"""
import ctypes, os, signal, struct, threading, time
libc, alarm, lock = ctypes.CDLL(None), ctypes.c_void_p(), threading.Lock()
lock.acquire()
def uptime():
    with open("/proc/uptime") as file:
        return float(file.read().split()[0])
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
libc.timer_create(time.CLOCK_MONOTONIC, None, ctypes.byref(alarm))
clock = libc.timerfd_create(time.CLOCK_BOOTTIME, 0)
apart = time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
for _ in range(3):
    began = time.monotonic()
    until = began + {WAITS_S}
    libc.timer_settime(alarm, 1, struct.pack("4q", 0, 0, int(until), int(until % 1 * 1e9)), None)
    until += apart
    libc.timerfd_settime(clock, 1, struct.pack("4q", 0, 0, int(until), int(until % 1 * 1e9)), None)
    print("up", flush=True)
    lock.acquire(timeout={WAITS_S})
    print(time.monotonic() - began, flush=True)
    signal.sigwait([signal.SIGALRM])
    print(time.monotonic() - began, flush=True)
    os.read(clock, 8)
    print(time.monotonic() - began, flush=True)
    input()  # it must not end before a late move
for now in (uptime(), time.clock_gettime(time.CLOCK_BOOTTIME), time.monotonic() + apart):
    print(now - uptime())
"""
"""Waits with a timeout, for a timer and for a descriptor, each until a moment; at the end its clocks must agree."""


def status_of(pid: int) -> str:
    return Path(f"/proc/{pid}/status").read_text()


@pytest.fixture
async def here() -> AsyncIterator[HomeOfUser]:
    home = HomeOfUser(ANA)
    yield home
    await home.clean()
    home.helper.close()


async def test_a_job_keeps_uid_gid_groups_and_no_capability_over_two_hops(here: HomeOfUser) -> None:
    job = await here.start(["sh", "-c", f"{ASK_WHO}; exit 7"])
    await job.sink.until(lambda: job.sink.out().count(b"\n") == 1)
    for count in (2, 3):
        await job.hop()
        job.type(b"\n")
        await job.sink.more("out", len(job.sink.out()) // (count - 1))
    job.type(b"\n")
    assert await job.sink.status() == 7
    first, *others = job.sink.out().decode().splitlines()
    assert others == [first, first]
    words = first.split()
    assert words[1:5] == ["61234"] * 4
    assert words[6:10] == ["61235"] * 4
    assert words[words.index("Groups:") + 1 : words.index("CapInh:")] == ["61235", "61240", "61241"]
    assert {words[words.index(f"Cap{kind}:") + 1] for kind in ("Prm", "Eff", "Bnd", "Amb")} == {"0" * 16}
    assert words[-1] == "1"  # no_new_privs


async def test_the_owner_may_use_what_his_groups_may_and_nothing_of_roots(here: HomeOfUser) -> None:
    shared, roots = here.path / "shared", here.path / "roots"
    for path, gid, mode in ((shared, 61241, 0o640), (roots, 0, 0o600)):
        path.write_text("secret\n")
        os.chown(path, 0, gid)
        path.chmod(mode)
    job = await here.start(["sh", "-c", f"cat {shared}; cat {roots}; cat {here.path}/pod1/shim.log; exit 3"])
    assert await job.sink.status() == 3
    assert job.sink.out() == b"secret\n"
    assert job.sink.out("err").count(b"Permission denied") == 1
    assert job.sink.out("err").count(b"No such file") == 1  # the pod's own directory is masked


async def test_its_job_can_make_no_namespace(here: HomeOfUser) -> None:
    job = await here.start(["unshare", "--user", "true"])
    assert await job.sink.status() == 1
    assert b"No space left on device" in job.sink.out("err")


async def test_criu_and_the_shim_are_the_owners(here: HomeOfUser) -> None:
    job = await here.start(["sh", "-c", "read x"])
    status = status_of(job.pod.shim_pid)
    assert "Uid:\t61234\t61234\t61234\t61234" in status
    images = here.images()
    await job.pod.dump(images, 20)
    assert {path.stat().st_uid for path in images.iterdir()} == {61234}
    assert {path.stat().st_gid for path in images.iterdir()} == {0}
    assert all(path.stat().st_mode & 0o007 == 0 for path in images.iterdir())
    await job.pod.undo()
    job.type(b"\n")
    assert await job.sink.status() == 0


async def test_its_clocks_and_timers_go_on_whatever_the_uptime_of_the_next_node(here: HomeOfUser) -> None:
    job = await here.start([SYSTEM_PYTHON, "-c", CLOCKS])
    for hop, uptime_s in enumerate((1_000_000, 0, 2_000_000)):
        await job.sink.until(lambda hop=hop: job.sink.out().count(b"up\n") > hop or job.sink.ended)
        here.helper.close()  # the next one, and its pod, are born on a node that has been up for so much longer
        assert ns.shift_uptime(uptime_s)  # for what this thread starts
        here.helper.ask(ANA, "who")
        ns.shift_uptime(0)
        await job.hop()
        job.type(b"\n")
    assert await job.sink.status() == 0, job.sink.out("err").decode()
    *waited, uptime, boot, monotonic = (float(line) for line in job.sink.out().splitlines() if line != b"up")
    assert len(waited) == 9
    assert all(WAITS_S <= one < 500_000 for one in waited), waited  # the uptimes differ by a million
    assert max(uptime, boot, monotonic) - min(uptime, boot, monotonic) < 500_000
