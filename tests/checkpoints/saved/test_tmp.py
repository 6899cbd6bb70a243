"""A resumed job finds its temporary files as it saved them, and other programs keep theirs."""

import os
import secrets
import shutil
import subprocess
from pathlib import Path

import pytest

from omcore.capture.temp_files.home_search import PLACES
from omcore.errors import CheckpointFailed, Refused
from omcore.protocol.requests import Resume, ResumeFile, Suspend
from tests.support.recoverykit import PYTHON_BYTES
from tests.support.savedkit import contents, kill, resume, save, start

# One at a time, for an ordinary user: their names begin alike, so `put_back` could set aside another's files.
pytestmark = [pytest.mark.criu, pytest.mark.xdist_group("saved-tmp")]
TOOLS = "put = lambda path, text: open(path, 'w').write(text)"


@pytest.fixture
def name():
    """Makes unique paths at the top of a scratch directory."""
    made = []

    def make(place="/tmp"):
        made.append(Path(place, f"of-saved-{secrets.token_hex(6)}"))
        return made[-1]

    yield make
    remove(*(path for top in made for path in top.parent.glob(f"{top.name}*")))


def remove(*paths):
    subprocess.run(["rm", "-rf", "--", *paths], check=True)


def copy(*paths):
    subprocess.run(["cp", "-a", *paths], check=True)


def other_program(script):
    subprocess.run(["sh", "-ec", script], check=True)


def set_aside(work):
    return {path.name: path.read_bytes() for path in work.glob("*.set-aside/**/*") if path.is_file()}


@pytest.fixture
def other_machine(monkeypatch):
    """Each resume meets another /tmp than the save, under the same machine ID, as in containers and clones."""
    monkeypatch.setattr("omcore.files.scratch.places", lambda: dict.fromkeys(PLACES, secrets.token_hex()))


async def with_directory(ash, work, top, more="pass", mode=0o700):
    setup = f"{TOOLS}; d = '{top}/'; os.mkdir(d, {mode}); put(d + 'a', '1'); put(d + 'b', '2'); {more}"
    return await start(ash, work, setup)


async def run_on_after_a_save(ash, work, top, later="None", **more):
    job = await with_directory(ash, work, top, **more)
    await save(job, work / "job", keep_running=True)
    await job.do("os.rename(d + 'a', d + 'c'), put(d + 'b', '3'), " + later)
    await kill(job)


@pytest.mark.usefixtures("other_machine")
async def test_a_job_that_returns_does_not_meet_what_it_left(ash, work, name):
    top, single, neighbours = name(), name(), name()
    job = await with_directory(ash, work, top, f"put('{single}', 'x'); held = open(d + 'held', 'wb', 0)", 0o755)
    neighbours.write_text("old")
    await save(job, work / "first")
    (first_node := work / ".disk").mkdir()
    copy(top, single, first_node)
    remove(top, single, neighbours)
    job = await resume(ash, work / "first")
    await job.do(f"os.rename(d + 'a', d + 'c'), put(d + 'b', '3'), os.unlink('{single}'), held.write(b'4')")
    await save(job, work / "second")
    remove(top)
    copy(first_node / top.name, first_node / single.name, "/tmp")
    neighbours.write_text("new")
    with pytest.raises(Refused, match=f"^{neighbours}: not as the job saved it"):
        await resume(ash, work / "second")
    dry = await ash.client.resume_file(ResumeFile(str(work / "second"), dry=True, as_is=True))
    assert ("set aside" in dry.note, single.exists()) == (True, True)
    job = await resume(ash, work / "second", as_is=True)
    await job.do("held.write(b'5')")
    assert contents(top) == {"b": b"3", "c": b"1", "held": b"45"}
    assert (single.exists(), neighbours.read_text()) == (False, "new")
    assert set_aside(work) == {"a": b"1", "b": b"2", "held": b"", single.name: b"x"}
    assert f"{work}/second.set-aside" in job.note


@pytest.mark.parametrize("place", [pytest.param("/var/tmp", marks=pytest.mark.long), "/dev/shm"])
async def test_an_older_file_does_not_meet_what_the_job_did_later(ash, work, name, place):
    later = "os.mkdir(d + 'later'), os.symlink('nowhere', d.encode() + bytes([*b'later/', 255]))"
    await run_on_after_a_save(ash, work, top := name(place), later)
    with (top / "in-use").open("w"):
        await resume(ash, work / "job")
    assert contents(top) == {"a": b"1", "b": b"2", "in-use": b""}
    assert set_aside(work) == {"b": b"3"}


async def test_the_user_decides_about_a_directory_that_others_may_share(ash, work, name):
    await run_on_after_a_save(ash, work, top := name(), mode=0o755)
    shutil.rmtree(work / "job.undo")
    with pytest.raises(Refused, match="another program may have written"):
        await resume(ash, work / "job")
    await resume(ash, work / "job", put_back=True)
    assert contents(top) == {"a": b"1", "b": b"2"}


@pytest.mark.long
async def test_a_directory_that_has_become_a_file_is_put_back(ash, work, name):
    job = await with_directory(ash, work, top := name(), "os.chdir(d); os.mkdir('sub'); put('sub/x', '1')", 0o755)
    await save(job, work / "job", keep_running=True)
    await job.do("os.rename('sub', 'moved'), put('sub', 'file')")
    await kill(job)
    shutil.rmtree(work / "job.undo")
    with pytest.raises(Refused):
        await resume(ash, work / "job")
    await resume(ash, work / "job", put_back=True)
    assert (sorted(os.listdir(top)), contents(top / "sub")) == (["a", "b", "sub"], {"x": b"1"})


async def test_a_failed_resume_leaves_tmp_as_it_was(ash, work, name, monkeypatch):
    async def fail(*_, **__):
        assert contents(top) == {"a": b"1", "b": b"2"}
        raise CheckpointFailed("criu could not restore the job")

    await run_on_after_a_save(ash, work, top := name())
    before = (top / "b").stat().st_mtime_ns
    monkeypatch.setattr("omcore.pods.control.pod.Pod.restore", fail)
    with pytest.raises(CheckpointFailed):
        await resume(ash, work / "job")
    assert (contents(top), (top / "b").stat().st_mtime_ns) == ({"b": b"3", "c": b"1"}, before)
    assert set_aside(work) == {}


async def test_what_others_added_for_a_saved_job_stays(ash, work, name):
    await save(await with_directory(ash, work, top := name(), "given = open(d + 'a')"), work / "job")
    for file in "abc":
        with (top / file).open("a") as out:
            out.write("+")
    job = await resume(ash, work / "job")
    assert await job.do("given.read()") == "1+"
    assert contents(top) == {"a": b"1+", "b": b"2+", "c": b"+"}
    assert f"{top}/c" in job.note


async def test_what_another_program_deletes_beside_a_suspended_job_stays_deleted(ash, work, name):
    job = await start(ash, work)
    other_program(f"mkdir {(lock := name())} {name()}")
    await ash.client.suspend(Suspend(job.id))
    lock.rmdir()
    await ash.client.resume(Resume(job.id))
    assert not lock.exists()


async def test_another_program_may_make_change_and_delete_files_beside_a_saved_job(ash, work, name):
    job = await with_directory(ash, work, top := name())
    status, gone, build = name("/dev/shm"), name(), name()
    other_program(f"echo 1 >{status}; echo 1 >{gone}; mkdir {build}; echo 1 >{build}/old")
    await save(job, work / "job")
    other_program(f"echo 2 >{status}; rm {gone}; echo 2 | tee {build}/old >{build}/new")
    await resume(ash, work / "job")
    assert (status.read_text(), contents(build)) == ("2\n", {"old": b"2\n", "new": b"2\n"})
    assert (contents(top), set_aside(work)) == ({"a": b"1", "b": b"2"}, {})


@pytest.mark.long
async def test_a_save_in_the_jobs_own_directory_is_not_set_aside(ash, work, name):
    job = await with_directory(ash, work, top := name())
    await save(job, top / "job", keep_running=True)
    await kill(job)
    await resume(ash, top / "job")
    assert sorted(contents(top)) == ["a", "b", "job", "job.resumed"]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")
async def test_nothing_is_put_into_a_directory_that_another_user_has_taken(ash, work, name):
    await save(await with_directory(ash, work, top := name()), work / "job")
    remove(top)
    top.mkdir(0o777)
    os.chown(top, 61241, 61241)
    with pytest.raises(Refused, match="another user"):
        await resume(ash, work / "job")
    assert contents(top) == {}


@pytest.mark.long
@pytest.mark.parametrize("method", ["fork", "forkserver"])
async def test_a_python_manager_resumes_with_an_empty_tmp(ash, work, name, method):
    (top := name()).mkdir()
    setup = f"os.environ['TMPDIR'] = '{top}'; import multiprocessing; mp = multiprocessing.get_context({method!r})"
    await save(await start(ash, work, f"{setup}; manager = mp.Manager(); seen = manager.list([1])"), work / "job")
    remove(top)
    job = await resume(ash, work / "job")
    await job.do("(child := mp.Process(target=seen.append, args=(2,))).start(), child.join()")
    assert await job.do("list(seen)") == "[1, 2]"


@pytest.mark.long
async def test_sparse_files_stay_sparse(ash, work, name):
    paths = [name(), name(), work / "table"]
    setup = f"files = [open(path, 'w+b', 0) for path in {list(map(str, paths))}]"
    job = await start(ash, work, f"{setup}; [(f.truncate(64 << 20), f.seek(9 << 20), f.write(b'x')) for f in files]")
    await job.do("files[0].close()")
    await save(job, work / "job", libraries=False)
    assert (work / "job").stat().st_blocks * 512 < (32 << 20) + PYTHON_BYTES
    remove(*paths)
    await resume(ash, work / "job")
    for path in paths:
        assert (path.stat().st_size, path.read_bytes().index(b"x")) == (64 << 20, 9 << 20)
        assert path.stat().st_blocks * 512 <= 4 << 20
