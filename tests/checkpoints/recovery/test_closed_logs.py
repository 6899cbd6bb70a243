"""A log that a job opens for each line gets none twice, unless a person says so."""

from __future__ import annotations

import os
import struct
import subprocess

import msgspec
import pytest

from omcore.checkpoints.recovery.files import closed_logs, names_in_memory, rollback
from omcore.checkpoints.recovery.files.closed_logs import Candidates
from omcore.checkpoints.recovery.files.directories import Directories
from omcore.checkpoints.recovery.files.file_plan import Planner
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import LIST, Saved, SavedFiles
from omcore.errors import Refused
from omcore.protocol.codec import pack, unpack
from omcore.types import CheckpointPolicy, replace
from tests.checkpoints.recovery.kit import aside, listed, power_failure, refused
from tests.support.engines.kit import attached, spec, until
from tests.support.recoverykit import Job

pytestmark = pytest.mark.slow

HERE = Restart("", (), same_node=True, as_is=False)


def append(path, text):
    with path.open("a") as file:
        file.write(text)


def recorded(directory, pids=(), since_ns=0):
    return Candidates("", pids, since_ns, True).record([str(directory)], lambda _: False)


def saved(directory):
    return SavedFiles((), {}, logs=tuple(recorded(directory)))


@pytest.fixture
def log(work):
    (work / "log").write_text("1\n")
    return work / "log"


@pytest.fixture
def known(tmp_path):
    def search(memory, *names, given=()):
        (tmp_path / "pages-1.img").write_bytes(memory)
        return names_in_memory.mentioned(names, [tmp_path / "pages-1.img"], given)

    return search


def test_a_log_that_has_grown_needs_a_word(work, log):
    files = saved(work)
    assert Planner(HERE, files).plan() == []
    append(log, "2\n")
    with pytest.raises(Refused, match="log has grown since the checkpoint") as raised:
        Planner(HERE, files).plan()
    assert "JOB --put-back; " in raised.value.hint
    assert raised.value.hint.endswith("JOB --as-is")
    assert Planner(replace(HERE, as_is=True), files).plan() == []
    assert (
        rollback.foresee(rollback.Foresight(replace(HERE, running=True), files))
        == f"{log} has grown since the checkpoint"
    )


def test_the_cut_is_set_aside_and_can_be_taken_back_and_repeated(work, log, tmp_path):
    directories = Directories("", True)
    directories.record([str(work)], set(), 1 << 62)
    (tmp_path / LIST).write_bytes(pack(replace(saved(work), nodes=directories.nodes)))
    append(log, "2\n")
    restart = replace(HERE, images=str(tmp_path), aside=str(tmp_path / "aside"), put_back=True)
    for _ in range(2):
        outcome = rollback.carry_out(restart)
        ((_, kept),) = outcome.done
        with open(kept) as file:
            assert (log.read_text(), file.read(), outcome.changed) == ("1\n", "2\n", ())
        rollback.take_back(outcome)
        assert log.read_text() == "1\n2\n"


@pytest.mark.parametrize(
    "change",
    ["echo 22 >log", ": >log", "cp -p log new; mv new log"],
)
def test_a_file_that_was_written_anew_is_not_in_the_way(work, log, change):
    files = saved(work)
    subprocess.run(["sh", "-c", change], cwd=work, check=True)
    assert Planner(HERE, files).plan() == Planner(replace(HERE, put_back=True), files).plan() == []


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
    (step,) = Planner(replace(cutting, same_node=False), replace(files, nodes=directories.nodes)).plan()
    assert step.action == "cut"


def test_only_plain_files_that_changed_since_the_start_are_recorded(work, log):
    (work / "old").touch()
    os.utime(work / "old", (1, 1))
    os.mkfifo(work / "pipe")
    (work / "link").symlink_to("log")
    assert [file.path for file in recorded(work, since_ns=2 * 10**9)] == [str(log)]


def test_a_command_line_leads_to_a_log_elsewhere(work, log):
    (below := work / "below").mkdir()
    with subprocess.Popen(
        ["sh", "-c", "echo; read x; : >>../log"], cwd=below, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as shell:
        shell.stdout.readline()
        assert [file.path for file in recorded(below, [shell.pid]) if file.path.startswith(str(work))] == [str(log)]


def test_a_large_directory_is_not_read_to_its_end(work, monkeypatch):
    for number in range(30):
        (work / str(number)).touch()
    monkeypatch.setattr(closed_logs, "MOST_ENTRIES", 10)
    assert len(recorded(work)) == 10


def test_a_part_of_a_name_is_not_that_name(known):
    names = "run1.log", "run2.log", "run3.log", "run4.log", "my log", "7"
    assert known(b"rerun1.log\0run2.log.gz\0>>/a/run3.log\0'my log' 77", *names) == {"run3.log", "my log"}


@pytest.mark.parametrize("before", range(0, 11, 2))
def test_a_name_is_found_across_two_chunks(known, before):
    assert known(bytes(names_in_memory.CHUNK - before) + b"run1.log\0rerun2.log", "run1.log", "run2.log") == {
        "run1.log"
    }


def test_a_listing_counts_unless_the_job_uses_one_of_that_series(known):
    entry = struct.pack("=qqHB", 1, 1, 32, 8) + b"run1.log\0"
    in_a_set = struct.pack("=qq8s", 8, 12345, b"anything") + b"run2.log\0"
    held = struct.pack("=qq8s", 8, -1, b"anything") + b"run3.log\0"
    names = "run1.log", "run2.log", "run3.log"
    assert known(entry + in_a_set, *names) == {"run1.log", "run2.log"}
    assert known(entry + in_a_set + held, *names) == {"run3.log"}


@pytest.mark.parametrize("word", [b">>run$n.log;", b'"$d/run${n}".log', b"\x88run\x82\x01n=.log\x88", b"run%d.log"])
def test_a_name_that_is_put_together_is_known_by_its_pattern(known, word):
    names = "run3.log", "run7.log", "other.log"
    assert known(word, *names, given={b"3", b"SHLVL=7"}) == known(word + b"\0run3.log", *names) == {"run3.log"}
    assert known(word, *names) == {"run3.log", "run7.log"}


def test_a_pattern_is_filled_from_the_environment_and_a_librarys_is_ignored(known):
    assert known(b"$kind.log", "adam.log", "sgd.log", given={b"kind=sgd"}) == {"sgd.log"}
    assert known(b"%s.log\0{}.log", "adam.log") == set()


def test_the_pieces_of_an_f_string_and_an_argument_make_a_name(known):
    piece = struct.pack("=qq8s", 4, 12345, b"anything") + b".log\0"
    assert known(piece, "run03.log", "run07.log", "other.log", given={b"3"}) == {"run03.log"}


def test_what_costs_too_much_to_search_for_counts_as_the_jobs(known, monkeypatch):
    monkeypatch.setattr(names_in_memory, "SEARCHED_BYTES", 1)
    monkeypatch.setattr(names_in_memory, "MOST_COMPARED", 50)
    sweep = [f"run{number}.log" for number in range(100)]
    assert known(b"nothing", *sweep, "a.csv", "a.txt") == {"a.txt"}
    assert known(b".log" * 9, "a.log", "a.csv") == {"a.log"}


def test_the_list_is_read_with_and_without_logs(work, log):
    class Older(msgspec.Struct):
        files: tuple[Saved, ...]
        directories: dict[str, int]

    assert unpack(pack(saved(work)), Older) == Older((), {})
    assert unpack(pack(Older((), {})), SavedFiles).logs == ()


SWEEP = """
import json  # lists the working directory
def step(word, number=3):
    with open(f"run{number}.log", "a") as log:
        log.write(word)
"""


@pytest.mark.criu
async def test_a_job_in_a_sweep_waits_for_its_own_log_alone(ash, work):
    own, other = work / "run3.log", work / "run7.log"
    own.touch(), other.touch()
    job = await Job.start(ash, work, SWEEP, restart="ask")
    await job.do("step('one')")
    append(other, "a")
    await job.checkpoint()
    append(other, "b")
    assert not (await listed(job)).why_not
    await job.do("step('two')")
    running = await listed(job)
    assert running.goes_on == ("ash",)
    assert f"may need --put-back or --as-is: {own} has grown" in running.why_not
    await power_failure(job)
    await refused(job, "run3.log has grown")
    assert "Cut back: run3.log." in (await job.restore(put_back=True)).text
    await job.do("step('new')")
    assert (own.read_text(), aside(ash, own), other.read_text()) == ("onenew", b"two", "ab")


@pytest.mark.long
@pytest.mark.criu
async def test_a_script_goes_on_by_itself_only_if_its_log_has_not_grown(ash, work):
    run = spec("sh", "-c", "echo ready; while read word; do echo $word >>run$0.log; echo done; done", "3")
    stream = ash.client.run(replace(run, name="sim", cwd=str(work), checkpoints=CheckpointPolicy(3600)))
    job = Job(ash, await attached(stream))
    await until(lambda: job.lines)
    await job.do("one")
    append(work / "run7.log", "a")
    await job.checkpoint()
    append(work / "run7.log", "b")
    await ash.reboot()
    await job.back()
    append(work / "run3.log", "two\n")
    await power_failure(job)
    await until(lambda: "run3.log has grown" in job.protected.trouble, 20)
    assert "run3.log" in (await job.restore(as_is=True)).text
    assert (work / "run3.log").read_text() == "one\ntwo\n"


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
names = "first.lines", "older.table"
"""


@pytest.mark.criu
@pytest.mark.parametrize(
    ("step", "name", "right"),
    [
        ("count()", "steps.count", "1"),
        ("put('deep/results/steps.log', 'a', 'a')", "deep/results/steps.log", "a"),
        (r"put(names[0], 'a\n', 'a')", "first.lines", "a\n"),
        (r"put(names[1], 'a\n', 'a')", "older.table", "old\na\n"),
    ],
)
async def test_a_step_on_a_closed_file_counts_once(ash, work, step, name, right):
    if step == "count()" and os.statvfs(work).f_flag & os.ST_NOATIME:
        pytest.skip("this file system keeps no access times")
    (work / "older.table").write_text("old\n")
    os.utime(work / "older.table", (1, 1))
    job = await Job.start(ash, work, CLOSED, restart="ask")
    await job.checkpoint()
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
