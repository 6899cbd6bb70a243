"""Checkpoints under engines for all users, with the service's capabilities: ana and bob type on three nodes."""

from __future__ import annotations

import ctypes
import errno
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from omcore.checkpoints.recovery import keeper, protected, saving
from omcore.checkpoints.recovery.owners import about_of, aside_of
from omcore.protocol import messages, requests
from omcore.protocol.codec import pack
from omcore.types import Account, replace
from tests.support.engines.kit import Engine
from tests.support.recoverykit import Job, found, power_off
from tests.support.scenes.systemscenes import refused
from tests.support.systemkit import ANA, BOB, as_child, as_user, credentials, in_own_world, omview, system_cluster
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]

HERE = "tests.checkpoints.recovery.test_all_users"
DISK = "/mnt"  # an empty one, in the world of each test
COUNTER = """
cd $0; exec 3>>log 4>table; n=0; ballast=$(seq 200000)
while :; do n=$((n+1)); echo $n >&3; echo $n >&4; echo $n; sleep 0.2; done
"""


def test_a_users_job_goes_on_after_a_power_failure_with_his_rights_alone() -> None:
    in_own_world(HERE, "power_failures", DISK, limited=True)


@pytest.mark.long
def test_checkpoints_stay_with_their_owner_and_with_trusted_nodes() -> None:
    in_own_world(HERE, "who_gets_them", DISK, limited=True)


@pytest.mark.long
def test_one_users_checkpoints_leave_room_for_anothers() -> None:
    in_own_world(HERE, "a_small_disk", limited=True)


@pytest.mark.long
def test_no_file_is_put_back_into_what_another_user_has_made() -> None:
    in_own_world(HERE, "taken_names", DISK, limited=True)


@contextmanager
def acting_as(uid: int) -> Iterator[None]:
    """The test has no more rights than the service."""
    libc = ctypes.CDLL(None)
    libc.setfsuid(uid)
    try:
        yield
    finally:
        libc.setfsuid(0)


def numbers(path: Path) -> list[int]:
    with acting_as(ANA):
        return [int(word) for word in path.read_text().split()]


def private_directory() -> Path:
    os.chmod(DISK, 0o777)
    assert as_child(credentials(ANA), lambda: os.mkdir(f"{DISK}/ana", 0o700)) == 0
    return Path(DISK, "ana")


async def start(at: Engine, uid: int, name: str, *command: str) -> Job:
    protected.FIRST_S = 3600.0
    await omview(at, uid, "run", "-d", "--name", name, "--checkpoint", "1h", *command)
    return Job(at, next(home.id for home in at.node.jobs.homes.values() if home.meta.name == name))


async def counts_on(job: Job, work: Path) -> None:
    before = len(job.lines)
    await until(lambda: len(job.lines) > before + 1)
    for counted in (numbers(work / "log"), numbers(work / "table")):
        assert counted == list(range(1, len(counted) + 1))
    assert os.stat(f"/proc/{job.at.node.jobs.copies[job.id].root_pid()}").st_uid == ANA


async def power_failures() -> None:
    vars(saving).pop("new_images")  # the directory that a user's pod hands over must do
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, cedar):
        work = private_directory()
        job = await start(ash, ANA, "sim", "--", "sh", "-c", COUNTER, str(work))
        await omview(ash, ANA, "checkpoint", "sim")
        assert "of changes kept on ash, " in await omview(cedar, ANA, "checkpoint", "sim")
        await counts_on(job, work)
        await ash.reboot()
        await job.back()
        await counts_on(job, work)
        assert job.lines == [str(n + 1) for n in range(len(job.lines))]
        aside = ash.places.data / "set-aside" / str(ANA) / f"{job.id[:8]}-1{work}/table"
        assert numbers(aside)
        assert as_child(credentials(BOB), aside.read_bytes) == errno.EACCES

        await power_off(ash)
        await until(lambda: birch.node.context.is_lost(ash.node.me))
        await refused((await as_user(birch, BOB)).restore(requests.Restore(job.id, sure=True)), "not yours")
        with acting_as(ANA):
            (work / "table").unlink()
            work.chmod(0o500)
        await omview(birch, ANA, "restore", "--yes", "--put-back", "sim", fails="the job may write to")
        with acting_as(ANA):
            work.chmod(0o700)
        assert "has resumed on birch" in await omview(birch, ANA, "restore", "--yes", "sim")
        await counts_on(Job(birch, job.id), work)
        await omview(birch, ANA, "kill", "sim")
        await until(lambda: not found(cedar.places.state, "checkpoints/*/*/"))


async def taken_names() -> None:
    async with system_cluster(ash={}) as (ash,):
        work = private_directory()
        script = "umask 77; exec 3<>$0/secret; echo secret >&3; echo ready; sleep 600"
        job = await start(ash, ANA, "sim", "--restart", "ask", "--", "sh", "-c", script, str(work))
        await until(lambda: job.lines)
        await omview(ash, ANA, "checkpoint", "sim")
        await ash.reboot()
        await job.lost()
        with acting_as(ANA):
            (work / "secret").unlink()
            work.rmdir()
        with acting_as(BOB):
            work.mkdir()
            work.chmod(0o777)
        await omview(ash, ANA, "restore", "--yes", "sim", fails="belongs to another user")
        with acting_as(BOB):
            work.rmdir()  # so it is empty
        await omview(ash, ANA, "restore", "--yes", "sim")
        await omview(ash, ANA, "kill", "sim")


async def who_gets_them() -> None:
    async with system_cluster(ash={"homes": ("2",)}, birch={}, cedar={}) as (ash, birch, cedar):
        job = await start(ash, ANA, "sim", "--", "sleep", "600")
        await omview(ash, BOB, "checkpoint", "sim", fails="not yours")
        assert "kept on ash, birch." in await omview(ash, ANA, "checkpoint", "sim")
        assert not (cedar.places.state / "checkpoints").exists()
        assert [len(json.loads(await omview(birch, uid, "checkpoints", "--json"))) for uid in (ANA, BOB)] == [1, 0]
        await omview(cedar, ANA, "checkpoint", "sim", fails="not among its homes")
        await omview(birch, ANA, "restore", "sim", "--on", "birch", fails="may not request")

        by, manifest = job.protected.by, ash.node.jobs.recovery.keeper.store.of(job.id)[0, 1].manifest
        send = messages.SendCheckpoint(by, manifest.serial)
        await refused(cedar.node.context.ask(ash.node.me, send, messages.Manifest, 10), "gives no checkpoints to cedar")
        of_root = pack(replace(about_of(manifest), uid=0, user="root"))
        keep = messages.KeepCheckpoint(by, replace(manifest, about=of_root), 0, ash.node.me)
        await refused(ash.node.context.ask(cedar.node.me, keep, messages.Nothing, 10), "takes no jobs of root")
        take = messages.TakeCheckpoint(by, 9, of_root, False)
        await refused(ash.node.context.ask(ash.node.me, take, messages.Manifest, 10), "names another owner")


async def a_small_disk() -> None:
    """It has room for four and a half of these checkpoints."""
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, *_):
        store = ash.node.jobs.recovery.keeper.store
        jobs = [await start(ash, BOB, f"his{number}", "--", "sleep", "600") for number in range(4)]
        await jobs[0].checkpoint()
        disk = store.size_of(jobs[0].id) * 9 // 2
        pytest.MonkeyPatch().setattr(keeper, "free_bytes", lambda _: disk - sum(map(store.size_of, store.entries)))
        aside = aside_of(ash.node.jobs.jobs, ash.node.jobs.jobs.permissions.as_user(Account(BOB, BOB))) / "cut"
        as_child(Account(BOB, BOB), lambda: aside.write_bytes(os.urandom(4 * disk)))
        await omview(ash, BOB, "checkpoint", "his1", fails="set aside")
        as_child(Account(BOB, BOB), aside.unlink)
        for job in jobs[1:3]:
            await job.checkpoint()
        await omview(ash, BOB, "checkpoint", "his3", fails="user_share")
        await start(ash, ANA, "hers", "--", "sleep", "600")
        await omview(ash, ANA, "checkpoint", "hers")
