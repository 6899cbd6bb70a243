"""`save` and `resume FILE`.  The engines ash and birch know nothing of each other, unless a test pairs them."""

import asyncio
import errno
import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed, CopyDiffers, ImageRefused, NotMovable, Refused
from omcore.host.linux import procfs
from omcore.protocol.requests import ResumeFile
from tests.support.engines.kit import ended, pair
from tests.support.recoverykit import PYTHON_BYTES, Job
from tests.support.savedkit import contents, kill, resume, save, start

pytestmark = pytest.mark.criu
MEMORY = "import zlib; data = os.urandom(5 << 20)"


@pytest.mark.smoke
async def test_a_job_resumes_under_an_engine_that_never_knew_it(ash, birch, work):
    job = await start(ash, work, MEMORY)
    before = await job.do("os.getpid(), zlib.crc32(data)")
    await save(job, work / "job")
    assert await ended(job.stream) == 75
    await ash.end()
    written = contents(work)
    assert (list(written), (work / "job").stat().st_mode & 0o777) == (["job"], 0o600)
    job = await resume(birch, work / "job")
    assert await job.do("os.getpid(), zlib.crc32(data)") == before
    assert job.lines == [before]
    assert sorted(contents(work)) == ["job", "job.resumed"]
    assert contents(work)["job"] == written["job"]


async def test_a_job_that_is_away_comes_home_and_moves_again_when_it_has_resumed(ash, birch, work):
    await pair(ash, birch)
    job = await start(ash, work, "n = 41", on="birch")
    await save(job, work / "job")
    assert job.runs_on(ash, birch) == []
    job = await resume(ash, work / "job")
    await ash.client.migrate(job.id, "birch")
    assert await job.do("n + 1") == "42"


async def test_files_go_back_to_the_save_of_a_job_that_kept_running(ash, work):
    job = await start(ash, work, "log, state = open('log', 'ab', 0), open('state', 'wb', 0)")
    await job.do("log.write(b'one '), state.write(b'1')")
    await save(job, work / "job", keep_running=True)
    await job.do("log.write(b'lost '), state.seek(0), state.write(b'999')")
    with pytest.raises(Refused, match="would run twice"):
        await resume(ash, work / "job")
    await kill(job)
    job = await resume(ash, work / "job")
    await job.do("log.write(b'two'), state.write(b'2')")
    assert [(work / name).read_text() for name in ("log", "state")] == ["one two", "12"]
    assert [path.read_text() for path in (work / "job.set-aside").rglob("log")] == ["lost "]


async def test_a_neighbours_log_is_named_if_the_job_has_run_without_a_log_and_stays_as_it_is(ash, work):
    (work / "neighbour.log").write_text("one\n")
    await save(await start(ash, work), work / "ended")
    await save(job := await start(ash, work), work / "job", keep_running=True)
    await kill(job)
    (work / "neighbour.log").write_text("one\ntwo\n")
    shutil.rmtree(work / "job.undo")
    with pytest.raises(Refused, match=r"neighbour\.log has grown"):
        await resume(ash, work / "job")
    assert await (await resume(ash, work / "job", as_is=True)).do("1 + 1") == "2"
    assert await (await resume(ash, work / "ended")).do("1 + 1") == "2"
    assert (work / "neighbour.log").read_text() == "one\ntwo\n"


async def test_a_closed_log_counts_only_if_the_job_has_run_since(ash, work):
    job = await start(ash, work, "append = lambda: open('common.log', 'a').write('job\\n'); append()")
    await save(job, work / "job")
    (work / "common.log").write_text("job\nneighbour\n")
    job = await resume(ash, work / "job")
    await job.do("append()")
    await kill(job)
    with pytest.raises(Refused, match=r"common\.log has grown"):
        await resume(ash, work / "job", again=True)


async def test_an_input_that_changed_but_kept_its_size_is_noticed(ash, work):
    (work / "input").write_text("old")
    await save(await start(ash, work, "given = open('input')"), work / "job")
    (work / "input").write_text("new")
    dry = await ash.client.resume_file(ResumeFile(str(work / "job"), dry=True))
    assert "other content" in dry.why_not
    assert dry.hint.endswith(f"omview resume {work}/job --put-back")
    assert await (await resume(ash, work / "job", put_back=True)).do("given.read()") == "old"


@pytest.mark.xdist_group("saved-tmp")
async def test_files_in_tmp_come_back_after_it_was_emptied(ash, work):
    with tempfile.TemporaryDirectory(prefix="of-saved-", dir="/tmp") as place:
        setup = f"os.chdir({place!r}); open('closed', 'w').write('a'); held = open('held', 'wb', 0); held.write(b'b')"
        await save(await start(ash, work, setup), work / "job")
        shutil.rmtree(place)
        await (await resume(ash, work / "job")).do("held.write(b'c')")
        assert contents(Path(place)) == {"closed": b"a", "held": b"bc"}


@pytest.mark.xdist_group("saved-tmp")
async def test_a_deleted_file_in_tmp_that_may_be_the_jobs_is_put_back_as_private_as_it_was_and_named(ash, work):
    job = await start(ash, work)
    with tempfile.NamedTemporaryFile(prefix="of-saved-", dir="/tmp", delete=False) as other:
        other.write(b"secret")
    await save(job, work / "job")
    os.unlink(other.name)
    assert f"Deleted since, and put back: {other.name}." in (await resume(ash, work / "job")).note
    assert (os.stat(other.name).st_size, os.stat(other.name).st_mode & 0o777) == (len(b"secret"), 0o600)
    os.unlink(other.name)


@pytest.mark.xdist_group("saved-tmp")
async def test_a_save_in_tmp_does_not_hold_the_one_before(ash, work):
    job = await start(ash, work)
    with tempfile.TemporaryDirectory(prefix="of-saved-", dir="/tmp") as place:
        for name in "ab":
            await save(job, Path(place, name), keep_running=True)
        saves = contents(Path(place))
    assert saves["b"].count(f"{place}/a".encode()) == saves["b"].count(f"{place}/a.undo/".encode()) == 1  # its log


def build_library(path, number):
    path.parent.mkdir(exist_ok=True)
    path.unlink(missing_ok=True)
    source = f"int answer(void) {{ return {number}; }}"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", path, "-"], input=source, text=True, check=True)


@pytest.mark.parametrize("update", ["replaced", "removed"])
async def test_the_file_outlives_an_update_of_a_library(ash, work, update):
    build_library(library := work / "lib/libanswer.so.1", 1)
    job = await start(ash, work, f"import ctypes; library = ctypes.CDLL({str(library)!r})")
    await save(job, work / "bare", keep_running=True, libraries=False)
    await save(job, work / "job")
    build_library(library, 2) if update == "replaced" else library.unlink()
    updated = contents(library.parent)
    with pytest.raises(Refused, match="libanswer"):
        await resume(ash, work / "bare")
    await save(await resume(ash, work / "job"), work / "job")
    job = await resume(ash, work / "job")
    assert await job.do("library.answer()") == "1"
    assert "libanswer" in job.note
    assert contents(library.parent) == updated


def flipped(data, at):
    changed = bytearray(data)
    changed[at] ^= 1
    return bytes(changed)


async def test_a_bad_file_is_refused_and_nothing_is_touched(ash, work):
    job = await start(ash, work, "log = open('log', 'ab', 0)")
    await save(job, path := work / "job", keep_running=True)
    await job.do("log.write(b'later')")
    await kill(job)
    whole = path.read_bytes()
    cases = [(b"", "not a saved job"), (b"text\n" * 99, "not a saved job"), (whole[:-1], "truncated")]
    cases += [(flipped(whole, at), "damaged") for at in (0, len(whole) // 3, len(whole) - 100_000, -100, -45)]
    cases += [(whole[4096:], "damaged"), (flipped(whole, -10), "format 258")]
    for data, reason in cases:
        path.write_bytes(data)
        with pytest.raises(ImageRefused, match=reason):
            await resume(ash, path)
        assert contents(work) == {"job": data, "log": b"later"}
    path.write_bytes(whole)
    path.chmod(0o620)
    with pytest.raises(Refused, match="Other users may write"):
        await resume(ash, path)
    os.mkfifo(work / "pipe")
    for other in (work, work / "pipe"):
        with pytest.raises(ImageRefused, match="not a saved job"):
            await resume(ash, other)
    assert len((await ash.client.snapshot()).jobs) == 1


async def test_of_two_engines_only_one_resumes_a_file(ash, birch, work):
    await save(await start(ash, work), work / "job")
    results = await asyncio.gather(*(resume(one, work / "job") for one in (ash, birch)), return_exceptions=True)
    (refusal,) = (one for one in results if not isinstance(one, Job))
    assert "resumed already" in refusal.text
    with pytest.raises(Refused, match="cannot tell which files the job has changed since the save"):
        await resume(ash, work / "job", again=True)
    assert await (await resume(ash, work / "job", again=True, as_is=True)).do("1 + 1") == "2"


@pytest.mark.parametrize(
    ("step", "error"),
    [
        ("omcore.checkpoints.saved.file_format.copy", OSError(errno.ENOSPC, "No space left on device")),
        ("omcore.pods.control.pod.Pod.rehearse", CopyDiffers("the copy would not be the same")),
    ],
)
async def test_a_failed_save_leaves_the_job_running_and_the_older_file_whole(ash, work, monkeypatch, step, error):
    def fail(*_):
        raise error

    job = await start(ash, work, "n = 41")
    await save(job, work / "job", keep_running=True)
    before = contents(work)
    monkeypatch.setattr(step, fail)
    with pytest.raises((Refused, CheckpointFailed), match="sim was not saved"):
        await save(job, work / "job")
    assert await job.do("n + 1") == "42"
    assert contents(work) == before


async def test_a_failed_resume_leaves_the_files_and_can_be_tried_again(ash, work, monkeypatch):
    async def fail(*_, **__):
        raise CheckpointFailed("criu could not restore the job")

    job = await start(ash, work, "log = open('log', 'ab', 0)")
    await save(job, work / "job", keep_running=True)
    await job.do("log.write(b'later')")
    await kill(job)
    written = (work / "log").stat().st_mtime_ns
    with monkeypatch.context() as patch:
        patch.setattr("omcore.pods.control.pod.Pod.restore", fail)
        with pytest.raises(CheckpointFailed):
            await resume(ash, work / "job")
    assert ((work / "log").read_text(), (work / "log").stat().st_mtime_ns) == ("later", written)
    assert await (await resume(ash, work / "job")).do("os.path.getsize('log')") == "0"


async def test_a_file_in_memory_is_refused_where_it_would_kill_the_job(ash, root, work, monkeypatch):
    job = await start(ash, work, MEMORY)
    monkeypatch.setattr(ash.node.jobs.jobs, "room", lambda: 1 << 20)
    with pytest.raises(Refused, match="is in memory"):
        await save(job, root / "job")
    assert (await save(job, work / "job")).memory_bytes > 5 << 20


async def test_another_file_is_not_overwritten(ash, work):
    (work / "thesis").write_text("words")
    with pytest.raises(Refused, match="is not a saved job"):
        await save(await start(ash, work), work / "thesis")
    assert contents(work) == {"thesis": b"words"}


async def test_connections_are_closed_only_when_asked(ash, work):
    with socket.create_server(("127.0.0.1", 0)) as server:
        job = await start(ash, work, f"import socket; sock = socket.create_connection({server.getsockname()})")
        with server.accept()[0] as peer:
            with pytest.raises(NotMovable) as refused:
                await save(job, work / "job")
            assert "--tcp close" in refused.value.hint
            await save(job, work / "job", keep_running=True)
            await job.do("sock.send(b'x')")
            assert peer.recv(1) == b"x"
            await save(job, work / "job", tcp="close")
    assert await (await resume(ash, work / "job")).do("1 + 1") == "2"


async def test_checkpoints_go_by_the_disk_where_memory_is_short(ash, work, monkeypatch):
    job = await Job.start(ash, work, "import zlib; data = os.urandom(40 << 20)", restart="ask")
    before = await job.do("zlib.crc32(data)")
    monkeypatch.setattr("omcore.host.sensors.host.HostSensor.swap_free", lambda _: 0)
    monkeypatch.setattr("omcore.jobs.context.JobContext.room", lambda _: 10 << 20)
    with pytest.raises(NotMovable, match="memory"):
        await job.checkpoint()
    monkeypatch.setattr(
        "omcore.checkpoints.recovery.owners.is_tmpfs", lambda _: False
    )  # the tests keep the state in memory
    await job.checkpoint()
    assert contents(ash.places.state / "checkpoint-images") == {}
    monkeypatch.setattr("omcore.jobs.context.JobContext.room", lambda _: (70 << 20) + PYTHON_BYTES)
    await ash.reboot()
    await job.lost()
    await job.restore()
    assert await job.do("zlib.crc32(data)") == before


async def test_the_jobs_files_count_for_the_room_in_memory(ash, work, monkeypatch):
    job = await start(ash, work, "file = open('large', 'wb'); file.truncate(200 << 30)")
    monkeypatch.setattr("omcore.checkpoints.saved.saving.is_tmpfs", lambda _: True)
    with pytest.raises(Refused, match=r"it needs|is in memory"):
        await save(job, work / "job")
    assert await job.do("1 + 1") == "2"


async def test_a_limit_that_this_node_cannot_give_stops_a_resume_unless_as_is(ash, work, monkeypatch):
    job = await start(ash, work, "n = 41")
    await save(job, work / "job")
    low = [(number, 8, 8) for number in range(16)]
    monkeypatch.setattr("omcore.preflight.priorities._may", lambda _: False)
    monkeypatch.setattr(procfs, "limits", lambda of, real=procfs.limits: low if of == "self" else real(of))
    with pytest.raises(Refused, match="the hard limit here is 8"):
        await resume(ash, work / "job")
    assert await (await resume(ash, work / "job", as_is=True)).do("n + 1") == "42"
