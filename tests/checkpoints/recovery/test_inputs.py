"""What a job reads is the same after a restart, or the restart is refused; the listing knows which."""

from __future__ import annotations

import os
import shutil
import stat

import pytest

from omcore.errors import CheckpointFailed, Refused
from omcore.types import replace
from tests.checkpoints.recovery.kit import aside, listed, power_failure, refused
from tests.support.engines.kit import Engine, meet
from tests.support.recoverykit import Job

pytestmark = [pytest.mark.slow, pytest.mark.criu]

MAPPED = """
import mmap
def mapped(name):
    with open(name, "rb") as file:
        found = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
        os.close(file.fileno() + 1)  # the map alone shall hold it
    return found
"""


def rewrite(path, data):
    """In place, with the same size and time."""
    info = path.stat()
    path.write_bytes(data)
    os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns))


def state(top):
    return {
        path: (info.st_mode, info.st_ino, info.st_nlink, info.st_ctime_ns, path.is_file() and path.read_bytes())
        for path in top.rglob("*")
        for info in [path.lstat()]
    }


@pytest.fixture
async def frugal(ash: Engine):
    """An engine that copies 1000 bytes of a job's files, and reads as many more."""
    ash.config = replace(ash.config, checkpoint_files=1000)
    await ash.again()
    return ash


TIDY = (
    MAPPED
    + """
import shutil
os.makedirs("scratch/deep"), os.mkfifo("scratch/pipe"), os.symlink("deep/closed", "scratch/link")
for name in ("scratch/deep/closed", "scratch/deep/nameless"):
    with open(name, "w") as file:
        file.write("kept")
given, table, large = open("input"), mapped("table"), open("large")
log, out = open("log.tmp", "ab", 0), open("out", "wb", 0)
nameless, pipe, listing = open("scratch/deep/nameless"), os.open("scratch/pipe", os.O_RDWR), os.open("empty", 0)
os.unlink("scratch/deep/nameless")
log.write(b"one")
os.chdir("scratch/deep")
def tidy():
    os.chdir("../..")
    log.write(b"two"), os.rename("log.tmp", "log"), os.chmod("out", 0o400)
    os.unlink("input"), os.unlink("table"), os.unlink("large"), os.rmdir("empty"), shutil.rmtree("scratch")
"""
)


async def test_what_the_job_deleted_or_renamed_later_comes_back(ash, work):
    for name, data in (("input", "data"), ("table", "mapped"), ("large", "x" * (5 << 20))):
        (work / name).write_text(data)
    (work / "empty").mkdir()
    (work / "input").chmod(0o640)
    job = await Job.start(ash, work, TIDY, restart="ask")
    before, time = state(work), (work / "input").stat().st_mtime_ns
    await job.checkpoint()
    assert state(work) == before
    await job.do("tidy()")
    await power_failure(job)
    assert (await listed(job)).goes_on == ("ash",)
    assert "Its changes are undone: " in (await job.restore()).text
    assert (stat.S_IMODE((info := (work / "input").stat()).st_mode), info.st_mtime_ns) == (0o640, time)
    seen = await job.do("given.read(), table[:], len(large.read()), nameless.read(), open('../link').read()")
    assert seen == str(("data", b"mapped", 5 << 20, "kept", "kept"))
    await job.do("tidy()")
    assert {path.name: path.read_bytes() for path in work.iterdir()} == {"log": b"onetwo", "out": b""}


@pytest.mark.long
@pytest.mark.parametrize("name", ["state", "table"])
async def test_other_content_is_noticed_and_the_hint_gets_the_old_one_back(ash, birch, work, name):
    await meet(ash, birch)
    for one in ("state", "table"):
        (work / one).write_bytes(b"1")
    job = await Job.start(ash, work, MAPPED + "state, table = open('state', 'rb'), mapped('table')", "birch", "ask")
    await job.checkpoint()
    rewrite(work / name, b"2")
    await birch.reboot()
    await job.lost()
    assert (await refused(job, f"{name} has other content")).endswith(": omview restore sim --at 1 --put-back")
    await refused(job, "other content", as_is=True)
    await job.restore(number=1, put_back=True)
    assert await job.do("state.read(), table[:]") == "(b'1', b'1')"
    assert aside(birch, work / name) == b"2"


async def test_inputs_that_are_too_large_to_copy(frugal, work):
    (data := work / "data").mkdir()
    (work / "done").mkdir()
    sizes = {"copied": 600, "digested": 700, "stamped": 5000}
    for name, size in sizes.items():
        (data / name).write_bytes(b"a" * size)
    job = await Job.start(frugal, work, f"given = [open('data/' + name) for name in {list(sizes)}]", restart="ask")
    await job.checkpoint()
    await power_failure(job)
    (data / "digested").unlink()
    await refused(job, "digested is gone, and the checkpoint has no copy")
    (data / "digested").write_bytes(b"b" * 700)
    await refused(job, "digested has other content", put_back=True)
    (data / "digested").write_bytes(b"a" * 700)
    (data / "stamped").rename(work / "done/stamped")
    data.rename(work / "done/data")
    assert (await listed(job)).goes_on == ("ash",)
    await job.restore()
    assert await job.do("[len(one.read()) for one in given], os.listdir('done')") == "([600, 700, 5000], [])"
    await job.do("[one.seek(0) for one in given]")
    await job.checkpoint()
    await power_failure(job)
    rewrite(data / "stamped", b"b" * 5000)
    with pytest.raises(Refused, match="stamped may have changed") as raised:
        await job.restore()
    assert raised.value.hint.endswith("--as-is")
    await job.restore(as_is=True)


@pytest.mark.long
async def test_a_directory_that_is_gone_with_closed_files_needs_a_word(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.checkpoints.recovery.saving.AGE_SLACK_S", -60)
    (place := work / "older").mkdir()
    (place / "secret").write_text("never opened")
    job = await Job.start(ash, place, restart="ask")
    await job.checkpoint()
    await power_failure(job)
    shutil.rmtree(place)
    assert (await refused(job, "older is gone, with files that were closed")).endswith("--as-is")
    await job.restore(as_is=True)
    assert await job.do("os.getcwd(), os.listdir()") == str((str(place), []))


@pytest.mark.long
async def test_a_shared_directory_that_was_deleted_comes_back_on_another_node(ash, birch, work):
    await meet(ash, birch)
    setup = "os.mkdir('part'); out = open('part/out', 'wb', 0); out.write(b'one')"
    job = await Job.start(ash, work, setup, "birch", "ask")
    await job.checkpoint()
    shutil.rmtree(work / "part")
    (work / "neighbours.note").write_text("1")
    await birch.reboot()
    await job.lost()
    assert "Put back: part, out." in (await job.restore(on="ash")).text
    assert ((work / "part/out").read_text(), (work / "neighbours.note").read_text()) == ("one", "1")


async def test_a_restart_that_fails_leaves_the_files_as_they_were_and_is_listed(ash, work, monkeypatch):
    (work / "input").write_text("data")
    setup = "os.mkdir('d'); given, out, log = open('input'), open('d/out', 'wb', 0), open('log', 'ab', 0)"
    job = await Job.start(ash, work, setup, restart="ask")
    await job.checkpoint()
    await job.do("log.write(b'x'), os.rename('log', 'old'), os.chmod('old', 0o600), os.unlink('d/out'), os.rmdir('d')")
    (work / "input").write_text("news")
    await power_failure(job)
    before = {path: (mode, data) for path, (mode, *_, data) in state(work).items()}

    async def fail(*_):
        raise CheckpointFailed("CRIU is out of order.")

    with monkeypatch.context() as patch, pytest.raises(CheckpointFailed):  # noqa: PT012
        patch.setattr("omcore.jobs.runner.local_copy.LocalCopy.adopt", fail)
        await job.restore(put_back=True)
    assert {path: (mode, data) for path, (mode, *_, data) in state(work).items()} == before
    await job.lost()
    (work / "input").write_text("data")
    assert "the last restart failed: CRIU is out of order" in (await listed(job)).why_not
    (archive,) = ash.places.state.glob("checkpoints/*/*/archive.img")
    whole = archive.read_bytes()
    archive.write_bytes(whole[:999] + bytes([whole[999] ^ 1]) + whole[1000:])
    assert "damaged" in (await listed(job)).why_not
    archive.write_bytes(whole)
    await job.restore()
    assert (await listed(job)).goes_on == ("ash",)
