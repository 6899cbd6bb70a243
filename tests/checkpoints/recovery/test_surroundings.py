"""What has changed around a job since its image is undone or named before it runs, whichever way it continues."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from omcore.checkpoints.recovery.files.saved_files import copy
from omcore.errors import CheckpointFailed, Refused
from omcore.protocol.requests import ResumeFile
from omcore.types import replace
from tests.checkpoints.recovery.kit import without_a_log
from tests.support import savedkit as saved
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]
PUT = """
import shutil
def put(path, text="", mode="w"):
    with open(path, mode) as file:
        file.write(text)
"""


class Checkpointed:
    """A job whose node loses power some time after its checkpoint."""

    def __init__(self, engine, work):
        self.engine, self.work = engine, work

    async def start(self, setup):
        self.job = await Job.start(self.engine, self.work, PUT + setup, restart="ask")
        await self.job.checkpoint()

    async def stop(self):
        await self.engine.reboot()
        await self.job.lost()

    async def resume(self, **wish):
        return (await self.job.restore(**wish)).text

    async def refusal(self, **wish):
        with pytest.raises(Refused) as dry:
            await self.job.restore(dry=True, **wish)
        with pytest.raises(Refused) as real:
            await self.job.restore(**wish)
        assert real.value.text in dry.value.text
        return real.value


class Unrecorded(Checkpointed):
    """The same, without an undo log."""

    async def start(self, setup):
        self.job = await without_a_log(self.engine, self.work, PUT + setup)


class KeptRunning:
    """A job that is killed some time after it was saved."""

    keep_running = True

    def __init__(self, engine, work):
        self.engine, self.work, self.file = engine, work, work / ".saved" / "job"

    async def start(self, setup):
        self.file.parent.mkdir()
        self.job = await saved.start(self.engine, self.work, PUT + setup)
        self.view = await saved.save(self.job, self.file, keep_running=self.keep_running)

    async def stop(self):
        if self.keep_running:
            await saved.kill(self.job)

    async def resume(self, **wish):
        self.job = await saved.resume(self.engine, self.file, **wish)
        return self.job.note

    async def refusal(self, **wish):
        dry = await self.engine.client.resume_file(ResumeFile(str(self.file), dry=True, **wish))
        with pytest.raises(Refused) as real:
            await self.resume(**wish)
        assert real.value.text == dry.why_not
        return real.value


class KeptUnrecorded(KeptRunning):
    """The same, but its undo log has not come along with the file."""

    async def stop(self):
        await super().stop()
        shutil.rmtree(f"{self.file}.undo")


class Ended(KeptRunning):
    keep_running = False


def tree(top):
    paths = (path for path in top.rglob("*") if ".saved" not in path.parts)
    return {str(path.relative_to(top)): path.is_file() and path.read_text() for path in paths}


def shell(work, script):
    subprocess.run(["sh", "-ec", script], cwd=work, check=True)


PIECES = """
os.makedirs("pieces/deep")
for n in range(3):
    put("piece%d.text" % n, str(n))
put("pieces/deep/kept.text", "kept"), put("total.text", "0")
def later(n, name):
    return f"frame{n}.data", name + ".finished", "claimed"
"""
LATER = """
rm piece0.text; mv piece1.text piece1.used; rm -r pieces
echo 1 >next; mv next total.text
echo half >frame7.data; touch piece2.text.finished
mkdir -p claimed/by; echo me >claimed/by/name; mv older.input claimed
"""


@pytest.mark.parametrize("kind", [Unrecorded, pytest.param(KeptUnrecorded, marks=pytest.mark.long)])
async def test_names_that_went_and_came_are_named_and_put_back(ash, work, kind, monkeypatch):
    shell(work, "echo old >older.input; touch -d 2001-01-01 older.input")
    await (way := kind(ash, work)).start(PIECES)
    before = tree(work)
    shell(work, LATER)
    after = tree(work)
    await way.stop()
    refusal = await way.refusal()
    for name in ("piece0", "piece1", "kept.text", "older.input", "total", "frame7", ".finished", "claimed"):
        assert name in refusal.text
    assert "--put-back" in refusal.hint

    async def fail(*_, **__):
        raise CheckpointFailed("CRIU is out of order.")

    with monkeypatch.context() as patch:
        patch.setattr("omcore.pods.control.pod.Pod.restore", fail)
        with pytest.raises(CheckpointFailed):
            await way.resume(put_back=True)
    assert tree(work) == after
    await way.job.lost()
    await way.resume(put_back=True)
    assert tree(work) == before
    kept = [*ash.places.state.glob("set-aside/**/frame7.data"), *work.glob(".saved/**/frame7.data")]
    assert [path.read_text() for path in kept] == ["half\n"]


@pytest.mark.parametrize("in_the_freeze", [2000, pytest.param(0, marks=pytest.mark.long)])
async def test_an_automatic_restart_waits_if_an_input_that_it_never_named_is_gone(
    ash, work, monkeypatch, in_the_freeze
):
    monkeypatch.setattr("omcore.checkpoints.recovery.files.nearby.MOST_ENTRIES", in_the_freeze)
    shell(work, "mkdir inbox; echo 1 >inbox/unheard-of; touch -d 2001-01-01 inbox/unheard-of")
    job = await without_a_log(ash, work, "todo = lambda: os.listdir('inbox')", restart="auto")
    (work / "inbox/unheard-of").unlink()
    await ash.reboot()
    await until(lambda: "unheard-of has been deleted" in job.protected.trouble and not job.protected.restarting)
    assert job.runs_on(ash) == []


async def test_the_temporary_names_of_deleted_files_on_nfs_may_come_and_go(ash, work):
    shell(work, f"touch link_remap.14.7beb666edc06 .nfs{1:024x}")
    await (way := Unrecorded(ash, work)).start("names = os.listdir()")
    shell(work, "rm link_remap.* .nfs*; touch link_remap.15")
    await way.stop()
    assert "link_remap" not in (await way.refusal()).text
    await way.resume(as_is=True)
    assert tree(work) == {"link_remap.15": ""}


async def test_a_refusal_names_all_changes_and_its_hint_spares_the_users_files(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.checkpoints.recovery.files.directories.MOST_CLOSED", 0)  # as in an older directory
    shell(work, "mkdir run; touch -d 2001-01-01 script.sh run/older.input")
    setup = "script = open('../script.sh'); put('steps.log', 'one'); name = 'frame%d.data'"
    await (way := Unrecorded(ash, work / "run")).start(setup)
    shell(work, "rm run/older.input; echo two >>run/steps.log")
    await way.stop()
    refusal = await way.refusal()
    assert "older.input has been deleted and steps.log has grown since" in refusal.text
    assert refusal.hint.endswith("--as-is --put-back")
    await until(lambda: way.job.protected.lost_s > 3)  # beyond the delay of the order that carries this age
    shell(work, "touch run/frame1.data")
    await way.resume(as_is=True, put_back=True)
    assert tree(work) == {"run": False, "script.sh": "", "run/steps.log": "one", "run/frame1.data": ""}


async def test_a_job_that_has_not_run_is_only_told_what_is_gone(ash, work):
    shell(work, "touch -d 2001-01-01 older.input")
    await (way := Ended(ash, work)).start("put('own.result', 'mine'); names = 'older.input', 'proceed'")
    shell(work, "rm own.result older.input; touch proceed")
    dry = await ash.client.resume_file(ResumeFile(str(way.file), dry=True))
    assert (dry.why_not, f"{work}/older.input, own.result" in dry.note) == ("", True)
    assert "older.input" in await way.resume(put_back=True)
    assert tree(work) == {"own.result": "mine", "proceed": ""}


@pytest.mark.long
async def test_another_disk_must_have_the_jobs_closed_files(ash, work, monkeypatch):
    await (way := Ended(ash, work)).start("put('own.result', 'new')")
    monkeypatch.setattr("omcore.checkpoints.saved.restoring.host_tag", lambda: "another")
    monkeypatch.setattr("omcore.checkpoints.recovery.files.directories.identity", lambda _: "another 1")
    for script in ("rm own.result", "printf old >own.result"):
        shell(work, script)
        assert f"lacks its {work}/own.result" in (await way.refusal(put_back=True)).text
    shell(work, "printf new >own.result")
    await way.resume()


async def test_closed_files_and_a_socket_in_the_tmp_of_its_home_outlive_a_reboot(ash, work):
    top = Path(tempfile.mktemp(prefix="of-restart-", dir="/tmp"))
    setup = f"top = {str(top)!r}; os.makedirs(top + '/run'); put(top + '/' + os.urandom(4).hex(), 'kept')\n"
    try:
        await (way := Checkpointed(ash, work)).start(
            setup + "import socket; s = socket.socket(1, 2); s.bind(top + '/run/s')"
        )
        before = tree(top)
        await way.stop()
        shutil.rmtree(top)
        await way.resume()
        assert tree(top) == before
    finally:
        shutil.rmtree(top, ignore_errors=True)


@pytest.mark.parametrize(("kind", "copied"), [(Checkpointed, 1), (Ended, 1 << 20)])
async def test_an_input_that_has_only_grown_is_read_on(ash, work, kind, copied):
    (work / "feed").write_text("one ")
    ash.config = replace(ash.config, checkpoint_files=copied)
    await ash.again()
    await (way := kind(ash, work)).start("feed = open('feed', 'rb', 0); feed.read(2)")
    await way.stop()
    (work / "feed").write_text("ONE two")
    assert "feed has another size" in (await way.refusal()).text
    (work / "feed").write_text("one two")
    assert "added to: feed" in await way.resume(put_back=True)
    assert await way.job.do("feed.read()") == "b'e two'"


@pytest.mark.long
@pytest.mark.parametrize("kind", [KeptRunning, KeptUnrecorded])
async def test_a_list_that_the_job_made_reads_and_adds_to_gets_no_line_twice(ash, work, kind):
    await (way := kind(ash, work)).start("put('todo', 'a'); todo = open('todo')")
    await way.job.do("put('todo', 'b', 'a')")
    await way.stop()
    if must_ask := kind is KeptUnrecorded:
        assert "todo has grown" in (await way.refusal()).text
    await way.resume(put_back=must_ask)
    assert await way.job.do("todo.read()") == "a"


LOCKING = "import fcntl, os; file, here = open('guard', 'a+'), os.open('.', 0)\n"


@contextlib.contextmanager
def holding(work, call):
    command = [sys.executable, "-S", "-c", f"{LOCKING}fcntl.{call}; print(flush=True); os.read(0, 1)"]
    with subprocess.Popen(command, cwd=work, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        other.stdout.readline()
        yield other.pid


@pytest.mark.parametrize(
    ("kind", "own", "excludes", "allows", "name"),
    [
        (Ended, "flock(file, 1)", "flock(file, 2)", "flock(file, 1)", "guard"),
        (Checkpointed, "lockf(file, 2, 4, 8)", "lockf(file, 1, 1, 11)", "lockf(file, 2, 1, 12)", "guard"),
        pytest.param(Ended, "flock(here, 2)", "flock(here, 1)", "flock(file, 2)", "", marks=pytest.mark.long),
    ],
)
async def test_a_lock_that_another_program_has_taken_is_named(ash, work, kind, own, excludes, allows, name):
    await (way := kind(ash, work)).start(f"{LOCKING}fcntl.{own}")
    if kind is Ended:
        assert way.view.note.endswith(f"can take them: {(work / name).name[:40]}.")
    await way.stop()
    with holding(work, excludes) as pid:
        assert f"Process {pid} holds a lock on {work / name}," in (await way.refusal(as_is=True)).text
    with holding(work, allows):
        await way.resume()
    assert await way.job.do("1 + 1") == "2"


@pytest.mark.parametrize("kind", [Checkpointed, pytest.param(KeptRunning, marks=pytest.mark.long)])
async def test_a_sparse_file_keeps_its_holes_and_its_inode(ash, work, kind):
    setup = "grid = os.open('grid', os.O_RDWR | os.O_CREAT); os.pwrite(grid, b'x', 5 << 20); os.truncate(grid, 9 << 20)"
    await (way := kind(ash, work)).start(setup)
    content, inode = (work / "grid").read_bytes(), (work / "grid").stat().st_ino
    shell(work, "seq 9999 1<>grid")
    await way.stop()
    await way.resume()
    info = (work / "grid").stat()
    assert ((work / "grid").read_bytes() == content, info.st_ino, info.st_blocks < 1024) == (True, inode, True)


@pytest.mark.parametrize("sparse", [False, True])
def test_any_range_of_a_file_with_holes_is_copied_exactly(tmp_path, sparse):
    marks = 0, 1, 4096, 70_001, (1 << 20) + 5, 3 << 20
    with open(tmp_path / "source", "w+b", 0) as source:
        source.truncate(marks[-1])
        for at in marks[2:-1]:
            os.pwrite(source.fileno(), b"a" + bytes(9000) + b"b", at - 1)
        whole = source.read()
        for start, end in ((start, end) for start in marks for end in marks if start <= end):
            with open(tmp_path / "copy", "wb", 0) as to:
                to.write(b"<")
                copy(source.fileno(), to.fileno(), start, end, sparse)
                to.write(b">")
            assert (tmp_path / "copy").read_bytes() == b"<" + whole[start:end] + b">"


@pytest.mark.long
async def test_the_libraries_count_for_the_room_on_the_disk(ash, work, monkeypatch):
    (work / "libwide.so").write_bytes(b"\x7fELF" + b"x" * (200 << 20))
    job = await saved.start(ash, work, "import mmap; wide = mmap.mmap(os.open('libwide.so', 0), 0, prot=1)")
    monkeypatch.setattr(shutil, "disk_usage", lambda path, real=shutil.disk_usage: real(path)._replace(free=200 << 20))
    with pytest.raises(Refused, match="it needs"):
        await saved.save(job, work / "job")
