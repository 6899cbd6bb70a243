"""The files of a job fit its image after a restart, and nothing of what was in them is destroyed."""

from __future__ import annotations

import contextlib
import os
import shutil
import sqlite3
from pathlib import Path

import pytest

from omcore.errors import Refused
from tests.checkpoints.recovery.kit import aside, power_failure
from tests.support.engines.kit import Engine, meet
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]


EACH_WAY = """
import mmap
log, table, gone = open("log", "ab", 0), open(b"t\\xe4ble", "w+b", 0), open("gone", "w+b", 0)
half = open("result.tmp", "wb", 0)
os.unlink("gone")
with open("grid", "w+b") as file:
    file.truncate(6)
    grid = mmap.mmap(file.fileno(), 6)
    os.close(file.fileno() + 1)  # the map alone shall hold it
def step(word):
    for one in (log, table, gone, half, grid):
        one.write(word)
"""


async def test_each_kind_of_open_file_is_as_at_the_cut(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work, EACH_WAY, restart="ask")
    await job.do("step(b'one')")
    await job.checkpoint()
    await job.do("step(b'two'), os.pwrite(table.fileno(), b'X', 0), os.rename('result.tmp', 'result')")
    table, inode = work / os.fsdecode(b"t\xe4ble"), (work / "log").stat().st_ino
    await power_failure(job)
    assert "set-aside" in (await job.restore()).text
    await job.do("step(b'new')")
    for path in (work / "log", table, work / "grid", work / "result.tmp"):
        assert path.read_bytes() == b"onenew"
    assert await job.do("os.pread(gone.fileno(), 99, 0)") == "b'onenew'"
    assert not (work / "result").exists()
    assert (work / "log").stat().st_ino == inode  # tail -f goes on
    assert [aside(ash, path) for path in (work / "log", table, work / "grid")] == [b"two", b"Xnetwo", b"onetwo"]


DATABASE = """
import sqlite3
db = sqlite3.connect("db")
db.executescript("pragma journal_mode = %s; pragma cache_size = 2; pragma synchronous = off; create table t (n, b)")
def add(n):
    db.executemany("insert into t values (?, randomblob(900))", [(n,)] * 200)
"""


@pytest.mark.parametrize(("mode", "cut"), [("delete", "db.commit()"), ("delete", "0"), ("wal", "0")])
async def test_sqlite_is_whole_whatever_its_journals_held(ash: Engine, work: Path, mode: str, cut: str) -> None:
    job = await Job.start(ash, work, DATABASE % mode, restart="ask")
    await job.do(f"add(1), {cut}")
    await job.checkpoint()
    await job.do("add(2), db.commit(), db.execute('update t set n = 9')")  # leaves a hot journal
    await power_failure(job)
    await job.restore()
    await job.do("add(3), db.commit(), db.close()")
    with contextlib.closing(sqlite3.connect(work / "db")) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert db.execute("select n, count(*) from t group by n").fetchall() == [(1, 200), (3, 200)]


async def test_what_stands_in_the_way_is_named_and_nothing_is_touched(ash: Engine, work: Path) -> None:
    (work / "input").write_text("data")
    setup = "given, log, out = open('input'), open('log', 'ab', 0), open('out', 'wb', 0)"
    job = await Job.start(ash, work, setup, restart="ask")
    await job.do("log.write(b'one')")
    await job.checkpoint()
    await job.do("out.write(b'later')")
    await power_failure(job)
    (work / "input").write_text("other data")
    with pytest.raises(Refused, match="input has another size"):
        await job.restore()
    (work / "input").write_text("data")
    (work / "log").write_text("rotated")
    with pytest.raises(Refused, match="log no longer holds"):
        await job.restore()
    with (work / "out").open("a"), pytest.raises(Refused, match=f"Process {os.getpid()} has .*out open"):
        await job.restore(as_is=True)
    (work / "out").rename(work / "precious")
    (work / "out").symlink_to("precious")
    with pytest.raises(Refused, match="out leads elsewhere"):
        await job.restore(as_is=True)
    (work / "precious").replace(work / "out")
    await job.restore(as_is=True)
    await job.do("log.write(b'!')")
    assert (work / "log").read_text() == "rotated!"


async def test_a_restart_waits_for_a_mount(ash: Engine, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    job = await Job.start(ash, root)
    await job.checkpoint()
    with monkeypatch.context() as patch:
        patch.setattr("os.path.ismount", lambda path: str(path) == "/")
        patch.setattr("omcore.checkpoints.recovery.supervisor.RETRY_MOST_S", 0)
        await ash.reboot()
        await until(lambda: "/dev/shm is not mounted" in job.home.view().note)
    await job.back()


async def test_a_log_that_others_write_to_is_not_cut(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work, "log = open('log', 'ab', 0)", restart="ask")
    with (work / "log").open("a") as ours:
        await job.checkpoint()
        ours.write("of another program")
    await power_failure(job)
    await job.restore()
    assert (work / "log").read_text() == "of another program"


async def test_open_files_in_tmp_come_back_after_a_reboot_emptied_it(ash: Engine, root: Path) -> None:
    (place := root / "scratch").mkdir()
    (place / "input").write_text("data")
    job = await Job.start(ash, place, "given, log = open('input'), open('log', 'ab', 0)", restart="ask")
    await job.do("log.write(b'one')")
    await job.checkpoint()
    await power_failure(job)
    shutil.rmtree(place)
    await job.restore()
    assert await job.do("given.read(), open('log').read()") == "('data', 'one')"


async def test_a_namesake_on_another_disk_is_never_touched(
    ash: Engine, birch: Engine, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch)
    for module in ("open_files", "directories"):
        monkeypatch.setattr(
            f"omcore.checkpoints.recovery.files.{module}.identity", lambda _: f"{os.urandom(8).hex()} 1"
        )
    job = await Job.start(ash, work, "out = open('out', 'wb', 0)", on="birch", restart="ask")
    assert f"its files in {work} are on a disk of birch" in await job.checkpoint()
    await birch.reboot()
    await job.lost()
    with pytest.raises(Refused, match="on a disk of birch"):
        await job.restore(on="ash")
    assert "has resumed on birch" in (await job.restore()).text
