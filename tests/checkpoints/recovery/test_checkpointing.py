"""Taking checkpoints: the job notices nothing, and one that fails leaves the one before."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
import time
from pathlib import Path

import pytest

from omcore.checkpoints.recovery import archive
from omcore.checkpoints.recovery.files.open_files import OpenFiles
from omcore.checkpoints.recovery.keeper import Keeper
from omcore.errors import CheckpointFailed, OmError, Refused, UsageError
from omcore.pods.control.pod import Pod
from omcore.protocol import messages, requests
from omcore.protocol.requests import MovePart
from omcore.types import CheckpointPolicy, CheckpointView, JobId, NodeId, replace
from omview.cli.checkpoints import number_at
from tests.support.engines.faults import Reader
from tests.support.engines.kit import Engine, meet, spec
from tests.support.recoverykit import Job, found, power_off
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]


async def test_three_nodes_keep_the_newest_encrypted_until_the_job_ends(
    ash: Engine, birch: Engine, cedar: Engine, root: Path, work: Path
) -> None:
    await meet(ash, birch, cedar)
    job = await Job.start(ash, work, "secret = os.urandom(1 << 21); zeros = b'0' * (1 << 24)")
    secret = bytes.fromhex(await job.do("secret[1 << 20:][:32].hex()"))
    for engine in (ash, ash, cedar):
        await engine.client.checkpoint(job.id)
    kept = await birch.client.checkpoints()
    assert [(one.number, one.goes_on) for one in kept] == [(n, ("ash", "birch", "cedar")) for n in (3, 2)]
    assert kept[0].size_bytes < 1 << 23
    key = ash.node.jobs.recovery.keeper.store.of(job.id)[0, 3].manifest.key
    files = [path.read_bytes() for path in found(root, "*/state/checkpoints/*/*/*")]
    assert len(files) == 18
    assert not any(secret in data or key in data for data in files)
    with pytest.raises(Refused, match="runs on ash"):
        await cedar.client.restore(requests.Restore(job.id, sure=True))
    stranger = messages.Authority(job.id, 5, bytes(16))
    with pytest.raises(Refused, match="does not keep"):
        await cedar.node.context.ask(ash.node.me, messages.SendCheckpoint(stranger, (0, 3)), messages.Manifest, 10)
    await cedar.node.context.ask(ash.node.me, messages.CheckpointNews(stranger, (), (9, 9), 0), messages.Standings, 10)
    job.type("sys.exit(3)")
    assert (await Reader(job.stream).ended()).status == 3
    await until(lambda: not list(root.glob("*/state/checkpoints/*/*/")) and not list(root.glob("*/images/check*")))
    await power_off(ash)
    with pytest.raises(UsageError, match="has ended"):
        await birch.client.restore(requests.Restore(job.id, sure=True))


@pytest.mark.long
async def test_a_keeper_passes_it_on_and_the_jobs_node_steps_in(
    ash: Engine, birch: Engine, cedar: Engine, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch, cedar)
    sent, willing, send = [], True, Keeper._send

    async def noted(keeper: Keeper, asker: NodeId, order: messages.SendCheckpoint) -> messages.Manifest:
        own = keeper is ash.node.jobs.recovery.keeper
        if not (own or willing):
            raise Refused("Not to that node.")
        sent.append(own)
        return await send(keeper, asker, order)

    monkeypatch.setattr(Keeper, "_send", noted)
    job = await Job.start(ash, work)
    await job.checkpoint()
    assert sent == [True, False]
    willing = False
    await job.checkpoint()
    assert sent[2:] == [True, True]
    assert [one.goes_on for one in await ash.client.checkpoints()] == [("ash", "birch", "cedar")] * 2


@pytest.mark.parametrize("older_pod", [False, True])
async def test_images_lie_in_the_pods_own_directory_where_it_has_one(
    ash: Engine, root: Path, work: Path, monkeypatch: pytest.MonkeyPatch, older_pod: bool
) -> None:
    seen, save = [], OpenFiles.save

    def looking(files: OpenFiles) -> None:
        seen.append(bool(found(root, "*/images/check*/pages-1.img")))
        save(files)

    monkeypatch.setattr(OpenFiles, "save", looking)
    if older_pod:
        monkeypatch.setattr(Pod, "quick_images", lambda pod: pod._handed_over("unknown to it", 1))
    job = await Job.start(ash, work, "import zlib; data = os.urandom(21 << 20)", restart="ask")
    state = await job.do("zlib.crc32(data)")
    await job.checkpoint()
    assert seen == [older_pod]
    assert not found(root, "*/images/check*")
    await ash.reboot()
    await job.lost()
    await job.restore()
    assert await job.do("zlib.crc32(data)") == state


async def test_a_connection_stays_whole_and_a_restarted_copy_finds_it_closed(ash: Engine, work: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        setup = f"import socket; tcp = socket.create_connection({server.getsockname()})"
        job = await Job.start(ash, work, setup, restart="ask")
        with server.accept()[0] as ours:
            await job.checkpoint()
            ours.send(b"hello")
            assert await job.do("tcp.recv(9)") == "b'hello'"
            await ash.reboot()
    await job.lost()
    await job.restore()
    assert await job.do("tcp.getsockopt(6, socket.TCP_INFO, 1)[0]") == "7"  # TCP_CLOSE


@pytest.mark.parametrize(("word", "number"), [("2", 2), ("00:05", 3), ("23:55", 2), ("23:55:29", 1), ("23:54", 1)])
def test_at_means_a_number_or_the_last_one_up_to_a_time(word: str, number: int) -> None:
    now = time.mktime((2026, 1, 15, 0, 5, 30, 0, 0, -1))
    kept = [CheckpointView(JobId(""), "", n, (3 - n) * 600, 0, 0, (), ()) for n in (3, 2, 1)]
    assert number_at(kept, word, now) == number
    for wrong in ("9", "noon", "23:00"):
        with pytest.raises(UsageError):
            number_at(kept, wrong, now)


@pytest.mark.long
async def test_they_are_taken_by_the_clock(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work, every_s=1)
    await until(lambda: len(job.protected.ledger.counted) == 2)


async def test_the_older_one_stays_good_when_the_next_ones_fail(
    ash: Engine, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omcore.transfer.compression.known", lambda: False)  # so zlib is tried, too
    job = await Job.start(ash, work, "steps = []; out = open('out', 'wb')", restart="ask")
    await job.checkpoint()
    await job.do("steps.append(1)")
    await job.checkpoint()
    with monkeypatch.context() as full:
        full.setattr(archive, "SPARE_BYTES", 1 << 60)
        with pytest.raises(Refused, match="No space left"):
            await job.checkpoint()
    await job.do("out.truncate(1 << 30)")
    with pytest.raises(CheckpointFailed, match="open for writing"):
        await job.checkpoint()
    await job.do("out.truncate(0)")
    assert job.protected.view().failed
    assert "no new checkpoint" in job.home.view().note
    os.truncate(ash.places.state / "checkpoints" / job.id / "0.2" / archive.ARCHIVE, 100)
    await ash.reboot()
    await job.lost()
    assert "from checkpoint 1" in (await job.restore()).text
    assert await job.do("steps") == "[]"


async def test_a_move_waits_for_the_freeze_and_a_new_engine_ends_one(
    ash: Engine, birch: Engine, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch)
    job = await Job.start(ash, work)
    frozen, go, save = threading.Event(), threading.Event(), OpenFiles.save

    def slowly(files: OpenFiles) -> None:
        frozen.set()
        go.wait(60)
        save(files)

    monkeypatch.setattr(OpenFiles, "save", slowly)
    taking = asyncio.create_task(job.checkpoint())
    await until(frozen.is_set)
    moving = asyncio.create_task(ash.client.migrate(job.id, "birch"))
    await until(lambda: ash.node.jobs.migrator.running(job.id))
    go.set()
    assert (await moving).ok
    await taking
    copy = birch.node.jobs.copies[job.id]
    assert copy.pod is not None
    await copy.pod.dump(await copy.pod_options.images(job.home.epoch.undone), 60)  # as a killed engine leaves it
    await birch.revive()
    assert await job.do("6 * 7") == "42"


async def test_what_cannot_take_part_is_refused_with_a_reason(ash: Engine, birch: Engine, work: Path) -> None:
    await meet(ash, birch)
    run = replace(spec("true", detach=True), checkpoints=CheckpointPolicy(60))
    for wrong, reason in (
        (replace(run, net="home"), "--net home has no checkpoints"),
        (replace(run, net="own"), "--net own has no checkpoints"),
        (replace(run, checkpoints=CheckpointPolicy(0)), "one second"),
        (replace(run, checkpoints=CheckpointPolicy(60, keep=99)), "From 1 to 20"),
    ):
        with pytest.raises(OmError, match=reason):
            await ash.client.start(wrong)
    plain = await ash.client.start(spec("sleep", "600", detach=True))
    with pytest.raises(UsageError, match="has no checkpoints"):
        await birch.client.checkpoint(plain.job)
    assert not (ash.places.state / "checkpoints").exists()
    job = await Job.start(ash, work)
    with pytest.raises(Refused, match="on one node only"):
        await ash.node.jobs.parting.part(MovePart(job.id, 5, "birch"))
    with pytest.raises(Refused, match="in place of parked images"):
        await ash.client.migrate(job.id, "birch", park=True)
