"""Without an undo log, a restart names the files nearby that have changed, and asks."""

from __future__ import annotations

import os
import subprocess

import msgspec
import pytest

from omcore.checkpoints.recovery.files import nearby, rollback
from omcore.checkpoints.recovery.files.directories import Directories
from omcore.checkpoints.recovery.files.file_plan import Planner
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import LIST, Saved, SavedFiles
from omcore.checkpoints.recovery.files.spares import Spares
from omcore.errors import Refused
from omcore.protocol.codec import pack, unpack
from omcore.types import replace
from tests.checkpoints.recovery.kit import listed, power_failure, refused, without_a_log
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = pytest.mark.slow

HERE = Restart("", (), same_node=True, as_is=False)


def append(path, text):
    with path.open("a") as file:
        file.write(text)


def recorded(directory, since_ns=0):
    return nearby.Nearby("", since_ns, True).record([str(directory)])


def saved(directory):
    return SavedFiles((), {}, logs=tuple(recorded(directory)))


@pytest.fixture
def log(work):
    (work / "log").write_text("1\n")
    return work / "log"


def test_a_log_that_has_grown_needs_a_word(work, log):
    files = saved(work)
    assert Planner(HERE, files).plan() == []
    append(log, "2\n")
    with pytest.raises(Refused, match="log has grown since the checkpoint") as raised:
        Planner(HERE, files).plan()
    assert "cannot undo that for log" in raised.value.hint
    assert raised.value.hint.endswith("JOB --as-is")
    assert Planner(replace(HERE, as_is=True), files).plan() == []
    assert (
        rollback.foresee(rollback.Foresight(replace(HERE, running=True), files))
        == f"{log} has grown since the checkpoint"
    )


def test_what_a_copy_replaces_is_set_aside_and_can_be_taken_back_and_repeated(work, log, tmp_path):
    directories = Directories("", True)
    directories.record([str(work)], set(), 1 << 62)
    logs = Spares(os.getpid(), 0, tmp_path, 0, 100).take(recorded(work))
    (tmp_path / LIST).write_bytes(pack(SavedFiles((), {}, logs=tuple(logs), nodes=directories.nodes)))
    append(log, "2\n")
    restart = replace(HERE, images=str(tmp_path), aside=str(tmp_path / "aside"), put_back=True)
    for _ in range(2):
        outcome = rollback.carry_out(restart)
        (done,) = outcome.done
        with open(done.kept) as file:
            assert (log.read_text(), file.read(), outcome.changed) == ("1\n", "1\n2\n", ())
        rollback.take_back(outcome)
        assert log.read_text() == "1\n2\n"


@pytest.mark.parametrize("change", ["echo 22 >log", ": >log", "printf 0 1<>log; echo 2 >>log", "sed -i s/1/2/ log"])
def test_a_file_without_a_copy_is_named_and_never_cut(work, log, change):
    files = saved(work)
    subprocess.run(["sh", "-c", change], cwd=work, check=True)
    with pytest.raises(Refused, match=r"log has (grown|been written)"):
        Planner(replace(HERE, put_back=True), files).plan()
    assert Planner(replace(HERE, put_back=True, as_is=True), files).plan() == []


@pytest.mark.parametrize("change", ["mv log a; echo 2 >>a; ln -s a log", "rm log; mkdir log"])
def test_a_name_that_is_another_kind_of_file_is_named_and_never_touched(work, log, change):
    files = saved(work)
    subprocess.run(["sh", "-c", change], cwd=work, check=True)
    with pytest.raises(Refused, match="log has been written"):
        Planner(replace(HERE, put_back=True), files).plan()
    assert Planner(replace(HERE, put_back=True, as_is=True), files).plan() == []


def test_a_file_of_another_program_or_disk_is_never_cut(work, log):
    files, cutting = saved(work), replace(HERE, put_back=True)
    append(log, "2\n")
    with log.open("a"):
        assert Planner(cutting, files).plan() == []
    with pytest.raises(Refused, match="ran on another disk"):
        Planner(replace(cutting, same_node=False), files).plan()
    assert Planner(replace(cutting, same_node=False, as_is=True), files).plan() == []
    directories = Directories("", True)
    directories.record_above([str(log)])
    with pytest.raises(Refused, match="log has grown"):
        Planner(replace(cutting, same_node=False), replace(files, nodes=directories.nodes)).plan()


def test_only_plain_files_that_changed_since_the_start_are_recorded(work, log):
    (work / "old").touch()
    os.utime(work / "old", (1, 1))
    os.mkfifo(work / "pipe")
    (work / "link").symlink_to("log")
    assert [file.path for file in recorded(work, since_ns=2 * 10**9)] == [str(log)]


def test_a_large_directory_is_not_read_to_its_end(work, monkeypatch):
    for number in range(30):
        (work / str(number)).touch()
    monkeypatch.setattr(nearby, "MOST_ENTRIES", 10)
    assert len(recorded(work)) == 10


def test_the_list_is_read_with_and_without_logs(work, log):
    class Older(msgspec.Struct):
        files: tuple[Saved, ...]
        directories: dict[str, int]

    assert unpack(pack(saved(work)), Older) == Older((), {})
    assert unpack(pack(Older((), {})), SavedFiles).logs == ()


@pytest.mark.criu
async def test_an_automatic_restart_waits_for_a_log_that_has_grown(ash, work):
    job = await without_a_log(ash, work, CLOSED, restart="auto")
    assert not (await listed(job)).why_not
    await job.do("put('progress.note', '1', 'a')")
    running = await listed(job)
    assert running.goes_on == ("ash",)
    assert f"may need --put-back or --as-is: {work}/progress.note has grown" in running.why_not
    await power_failure(job)
    await until(lambda: "progress.note has grown" in job.protected.trouble, 20)
    assert "progress.note" in (await job.restore(as_is=True)).text
    assert (work / "progress.note").read_text() == "01"


CLOSED = """
def put(path, text, mode="w"):
    with open(path, mode) as file:
        file.write(text)
def count():
    with open("steps.count") as file:
        put("steps.count", str(int(file.read()) + 1))
os.makedirs("deep/results")
put("steps.count", "0")
put("deep/results/steps.log", "")
put("progress.note", "0")
"""


@pytest.mark.criu
@pytest.mark.parametrize(
    ("step", "name", "right"),
    [
        ("count()", "steps.count", "1"),
        ("put('deep/results/steps.log', 'a', 'a')", "deep/results/steps.log", "a"),
        (r"put('first.lines', 'a\n', 'a')", "first.lines", "a\n"),
    ],
)
async def test_a_step_on_a_closed_file_counts_once(ash, work, step, name, right):
    job = await without_a_log(ash, work, CLOSED)
    await job.do(f"os.path.exists('once.more') or {step}")
    await power_failure(job)
    await refused(job, f"{name} has")
    (work / "once.more").touch()
    await job.restore(put_back=True)
    await job.do(step)
    assert (work / name).read_text() == right


@pytest.mark.criu
async def test_results_and_the_files_of_neighbours_do_not_hold_a_restart_up(ash, work):
    job = await Job.start(ash, work, CLOSED, restart="ask")
    (work / "deep/neighbour").mkdir()
    append(work / "deep/neighbour/steps.log", "a\n")
    await job.checkpoint()
    await job.do(r"put('progress.note', '1'), put('progress.note', '22')")
    append(work / "deep/neighbour/steps.log", "b\n")
    append(work / "neighbour.lines", "a\n")
    await power_failure(job)
    assert (await listed(job)).goes_on == ("ash",)
    await job.restore()
    assert (work / "deep/neighbour/steps.log").read_text() == "a\nb\n"


@pytest.mark.criu
async def test_the_listing_knows_what_keeps_a_socket_from_its_name(ash, work):
    (name := work / "run/socket").parent.mkdir()
    job = await Job.start(ash, work, f"import socket; s = socket.socket(1, 2); s.bind({str(name)!r})", restart="ask")
    await job.checkpoint()
    await power_failure(job)
    name.unlink()
    name.touch()
    await refused(job, "was its socket")
    name.unlink()
    name.parent.rmdir()
    await refused(job, "where it had a socket", as_is=True)
    name.parent.mkdir()
    await job.restore()
    assert await job.do("s.sendto(b'a', s.getsockname()), s.recv(1)") == "(1, b'a')"


@pytest.mark.criu
@pytest.mark.long
async def test_a_restart_names_a_new_file_that_it_leaves(ash, work):
    job = await without_a_log(ash, work, "n = 1")
    (work / "neighbours.note").write_text("1")
    await power_failure(job)
    assert "these have changed since: neighbours.note." in (await job.restore(as_is=True)).text
