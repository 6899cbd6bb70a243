"""Memory that is copied while the job runs arrives exactly, whatever the job does meanwhile."""

import os
import re
import signal
import sys
import time
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed, MigrationError
from omcore.host.linux import written_pages
from omcore.pods.control.pod import Pod
from omcore.protocol.requests import Migrate
from omcore.types import Pace, replace
from tests.support.engines.copy_ahead import CHURN, MIB, REMAPS, Job, mostly_ahead, there_and_back
from tests.support.engines.kit import Engine, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.systemkit import ANA, as_user, in_own_world, job_spec, system_engines
from tests.support.trees import files_below
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(not written_pages.available(), reason="this kernel cannot watch writes"),
]
HOLDS = "import ctypes, os, time; data = bytearray(b'x') * (96 << 20); os.write(1, b'exec\\n')\n"


@pytest.fixture
async def job(ash: Engine, birch: Engine) -> Job:
    await pair(ash, birch)
    return await Job(ash, spec(sys.executable, *CHURN)).start()


def watched(pid: int) -> bool:
    return " uw " in Path(f"/proc/{pid}/smaps").read_text()


@pytest.mark.smoke
async def test_every_page_arrives_whatever_the_job_does_meanwhile(job: Job) -> None:
    await there_and_back(job, Pace(MIB, "zstd"))


async def test_a_remapping_after_the_last_round_does_not_waste_the_copy(ash, birch, monkeypatch):
    await pair(ash, birch)
    job = await Job(ash, spec(sys.executable, "-c", REMAPS, "96")).start()
    process, dump = Path(f"/proc/{ash.node.jobs.copies[job.id].root_pid()}"), Pod.dump

    async def remaps_first(*arguments, **options):
        before = (process / "maps").read_text()
        (process / "fd/0").write_text("join\n")
        await until(lambda: (process / "maps").read_text() != before)
        return await dump(*arguments, **options)

    monkeypatch.setattr(Pod, "dump", remaps_first)
    assert mostly_ahead(await ash.client.migrate(job.id, "birch", pace=Pace(verify=True)))
    assert await job.line() == "join"
    await job.do("check")


KINDS = """
import ctypes, mmap, os, sys, zlib
plain, huge, locked = areas = [mmap.mmap(-1, size << 20, mmap.MAP_PRIVATE) for size in (48, 48, 2)]
huge.madvise(mmap.MADV_HUGEPAGE)
assert not ctypes.CDLL(None).mlock(ctypes.byref(ctypes.c_char.from_buffer(locked)), len(locked))
sums = [area.write(os.urandom(len(area))) and zlib.crc32(area) for area in areas]
os.write(1, b"exec\\n")
for line in sys.stdin:
    assert sums == [zlib.crc32(area) for area in areas]
    os.write(1, line.encode())
"""


@pytest.mark.long
async def test_small_huge_and_locked_pages_arrive_in_mappings_as_they_were(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await Job(ash, spec(sys.executable, "-c", KINDS)).start()

    def mappings(engine: Engine) -> set[tuple[str, str]]:
        smaps = Path(f"/proc/{engine.node.jobs.copies[job.id].root_pid()}/smaps").read_text()
        return set(re.findall(r"^Size: +(49152|2048) kB$.*?^VmFlags:(.*?)$", smaps, re.MULTILINE | re.DOTALL))

    before = mappings(ash)
    assert any(" hg " in flags for _, flags in before)
    assert mostly_ahead(await ash.client.migrate(job.id, "birch"))
    await job.do("check")
    assert mappings(birch) == before


async def of_an_ordinary_user() -> None:
    async with system_engines() as (ash, _):
        ana = await as_user(ash, ANA)
        await there_and_back(await Job(ash, replace(job_spec(""), command=("/usr/bin/python3", *CHURN)), ana).start())
        await ana.close()


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")
def test_it_takes_no_privilege() -> None:
    in_own_world("tests.shim.ahead.test_copy_ahead", "of_an_ordinary_user", limited=True)


@pytest.mark.long
@pytest.mark.parametrize("word", ["exec", "rewrite"])
async def test_a_job_that_replaces_all_its_memory_gets_the_plain_move(job: Job, word: str) -> None:
    move = await job.moving("birch", Pace(48 * MIB))
    await job.do(word)
    moved = await move
    assert moved.ahead is not None
    assert moved.ahead.given_up
    await job.do("check")


async def test_a_cancelled_move_leaves_no_trace(job: Job, ash: Engine, birch: Engine) -> None:
    pid = ash.node.jobs.copies[job.id].root_pid()
    descriptors = os.listdir(f"/proc/{pid}/fd")
    move = await job.moving("birch", Pace(rate=MIB))
    await job.do("check")  # input reaches it meanwhile
    assert watched(pid)
    await ash.client.cancel_move(job.id)
    with pytest.raises(MigrationError, match="cancelled"):
        await move
    await until(lambda: not (watched(pid) or any(files_below(one.places.images, ".img") for one in (ash, birch))))
    assert os.listdir(f"/proc/{pid}/fd") == descriptors
    await job.do("check", "trap")


@pytest.mark.long
async def test_a_source_that_is_killed_in_the_freeze_goes_on_from_its_own_images(
    job: Job, ash: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = ash.node.jobs.copies[job.id]

    async def fails(pod: Pod, images: Path, *_: float) -> float:
        monkeypatch.undo()
        assert files_below(images, "ahead.img")
        assert copy.pod is not None
        os.kill(copy.pod.shim_pid, signal.SIGKILL)
        await until(lambda: copy.pod is None)
        raise CheckpointFailed("not today")

    monkeypatch.setattr(Pod, "restore", fails)
    assert (await ash.client.migrate(job.id, "birch")).ahead is None  # the second try is a plain one
    assert "not today" in ash.node.jobs.migrator.moves(0.0)[1].error
    await job.do("check")


@pytest.mark.long
async def test_a_move_is_plain_on_request(job: Job) -> None:
    for to, pace in (("birch", Pace(ahead=False)), ("home", Pace(freeze_s=600.0))):
        assert (await job.client.migrate(job.id, to, pace=pace)).ahead is None
    await job.do("check")


SWEEPS = """
while True:
    for at in range(0, {} << 20, 1 << 20):
        data[at : at + (1 << 20) : 4096] = bytes(256)
        time.sleep(0.015)
"""


async def test_little_is_sent_ahead_of_a_job_that_rewrites_its_memory_faster(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await Job(ash, spec(sys.executable, "-c", HOLDS + SWEEPS.format(96))).start()
    moved = await ash.client.migrate(job.id, "birch", pace=Pace(24 * MIB, "off"))
    assert moved.ahead.given_up
    assert moved.ahead.bytes_done < 16 * MIB  # 24 MiB could be sent until half has changed, 6 of them at once


async def test_a_job_that_rewrites_a_third_as_fast_is_still_copied_ahead(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await Job(ash, spec(sys.executable, "-c", HOLDS + SWEEPS.format(32))).start()
    assert mostly_ahead(await ash.client.migrate(job.id, "birch", pace=Pace(48 * MIB, "off")))


async def test_a_drain_sends_a_small_job_once_and_forecasts_that(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await Job(ash, spec(sys.executable, "-c", HOLDS + "time.sleep(600)")).start()
    plan = ash.node.jobs.migrator.plan
    assert [bool((await plan(job.id, drains=drains)).targets[0].ahead_bytes) for drains in (False, True)] == [
        True,
        False,
    ]
    moved = await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch"), "drain")
    assert moved.ahead is None


async def test_lazy_asks_for_a_copy_ahead_where_a_move_would_be_plain(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await Job(ash, replace(spec(sys.executable, "-c", HOLDS + "input()"), lazy=True)).start()
    migrator = ash.node.jobs.migrator
    assert (await migrator.plan(job.id, drains=True)).targets[0].ahead_bytes
    assert mostly_ahead(await migrator.migrate(Migrate(job.id, "birch"), "drain"))
    assert mostly_ahead(await job.client.migrate(job.id, "home", pace=Pace(ahead=False, freeze_s=600.0), lazy=True))
    assert (await migrator.migrate(Migrate(job.id, "birch", lazy=False), "drain")).ahead is None


@pytest.mark.long
async def test_the_forecast_tells_a_quiet_job_from_a_busy_one(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    found = []
    for rest in ("time.sleep(600)", "while True: data[::4096] = bytes(len(data) // 4096)"):
        job = await Job(ash, spec(sys.executable, "-c", HOLDS + rest)).start()
        found.append((await ash.client.plan(job.id)).targets[0])
        spared = ash.node.jobs.copies[job.id].source.ahead.spared(96 * MIB, 100e6)  # as the balancer asks
        assert bool(spared) == bool(found[-1].ahead_bytes)
        await ash.client.signal(job.id, 9)
    assert found[0].ahead_bytes > 90 * MIB
    assert "faster than" in found[1].ahead_why_not


@pytest.mark.long
async def test_a_wait_is_not_cut_short_by_the_rounds(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    began = time.monotonic()
    waits = HOLDS + "os.write(1, b'%d' % ctypes.CDLL(None).poll(None, 0, 3000)); time.sleep(600)"
    job = await Job(ash, spec(sys.executable, "-c", waits)).start()
    assert mostly_ahead(await ash.client.migrate(job.id, "birch"))
    assert await job.line() == "0"
    assert time.monotonic() - began >= 3
