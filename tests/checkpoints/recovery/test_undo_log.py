"""A restart undoes what the job has done to its files since the checkpoint, and nothing that others have done."""

import asyncio
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.checkpoints.recovery.files.executor import Executor
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.undo import steps
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan
from omcore.checkpoints.recovery.restart_checks import list_of
from omcore.errors import CheckpointFailed, UsageError
from omcore.pods.control.pod import Pod
from omcore.shim.undo_log import records
from omcore.types import replace
from tests.checkpoints.recovery.kit import aside, listed, power_failure, refused, without_a_log
from tests.support import savedkit
from tests.support.engines.kit import pair
from tests.support.recoverykit import Job, power_off
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="file calls are trapped on x86-64 only"),
]

TOOLS = """
import ctypes
def put(path, text="", mode="w"):
    with open(path, mode) as file:
        file.write(text)
def call(*words):
    return ctypes.CDLL(None).syscall(*(ctypes.c_long(one) if isinstance(one, int) else one for one in words))
def bump(file):
    import mmap
    with mmap.mmap(file.fileno(), 1) as memory:
        memory[0] += 1
def sh(script):
    return os.system(script)
def swap(first, second):
    return ctypes.CDLL(None).renameat2(-100, first.encode(), -100, second.encode(), 2)
"""
OLD = """
mkdir -p run tree/deep empty results; cd run
for name in log log.1 table state gone packed first second shrunk secret ../tree/deep/leaf ../results/far; do
    echo "old $name" >$name
done
ln -s state latest; ln table twin; mkfifo pipe
"""
EVERYTHING = (
    "echo more >>log; mv log.1 log.2; mv log log.1; echo new >log; echo far >>../results/far; "
    "printf X 1<>twin; echo next >next; mv next state; rm gone pipe; ln -sfn log latest; chmod 400 secret; "
    "mv packed packed.1; gzip packed.1; mv ../tree ../moved; echo x >>../moved/deep/leaf; rm -r ../moved/deep; "
    "rmdir ../empty; mkdir -p a/b; echo c >a/b/c; mv a d; echo e >d/b/e; ln first alias; echo y >>alias; rm alias; "
    r"echo odd >$(printf 'not\\377utf')"
)


def shell(directory, script):
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)


def tree(top):
    """The name, mode and content of everything, and each file's inode and time."""

    def state(path):
        info = path.lstat()
        if path.is_symlink():
            return os.readlink(path)
        return (info.st_mode, path.read_bytes(), info.st_ino, info.st_mtime_ns) if path.is_file() else info.st_mode

    return {str(path.relative_to(top)): state(path) for path in top.rglob("*")}


def contents(top):
    return {name: state[:2] if isinstance(state, tuple) else state for name, state in tree(top).items()}


def can_clone(path):
    return not subprocess.run(
        ["cp", "--reflink=always", path, f"{path}.clone"], capture_output=True, check=False
    ).returncode


def files_of(job):
    entries = job.at.node.jobs.recovery.keeper.store.of(job.id)
    return list_of(entries[max(entries)].manifest)


def log_of(job):
    return Path(os.fsdecode(files_of(job).undo_log.directory))


def recorded(job):
    directory = str(log_of(job))
    return [one for segment in records.segments_in(directory) for one in records.read(directory, segment)]


async def has_closed(job, name):
    """Wait until the log says that the job has closed a file."""
    await until(lambda: [one.kind for one in recorded(job) if one.path.endswith(name)][-1:] == [records.RESTS])


async def changes_everything(engine, work):
    shell(work, OLD)
    job = await Job.start(engine, work / "run", TOOLS, restart="ask")
    await job.checkpoint()
    before = tree(work)
    assert await job.do(f'sh("set -e; {EVERYTHING}")') == "0"
    assert await job.do("swap('first', 'second'), open('shrunk', 'a').truncate(2)") == "(0, 2)"
    return job, before


async def test_every_kind_of_change_is_undone_and_a_failed_restart_takes_that_back(ash, work, monkeypatch):
    job, before = await changes_everything(ash, work)
    after = contents(work)
    await power_failure(job)
    assert (await listed(job)).goes_on == ("ash",)

    async def fail(*_, **__):
        raise CheckpointFailed("CRIU is out of order.")

    with monkeypatch.context() as patch:
        patch.setattr("omcore.pods.control.pod.Pod.restore", fail)
        with pytest.raises(CheckpointFailed):
            await job.restore()
    assert contents(work) == after
    await job.lost()
    assert "Its changes are undone" in (await job.restore()).text
    assert tree(work) == before
    assert (aside(ash, work / "run/log"), aside(ash, work / "results/far")) == (b"new\n", b"far\n")
    assert (work / "run/gone").stat().st_nlink == 1


class Crash(BaseException):
    pass


async def test_a_crash_after_any_record_is_made_good_by_the_next_restart(ash, work, tmp_path, monkeypatch):
    job, before = await changes_everything(ash, work)
    files, restart = files_of(job), Restart("", (), same_node=True, as_is=False)
    await power_off(ash)
    count, left = len(UndoPlan(restart, files).entries), [0]

    def crash(_):
        left[0] -= 1
        if not left[0]:
            raise Crash

    monkeypatch.setattr(steps.faults, "point", crash)
    assert count > 25
    # Each attempt gets one record further than the one before, and begins where the stored progress says.
    for attempt in range(1, count + 1):
        plan = UndoPlan(restart, files)
        left[0] = attempt - (count - len(plan.entries))
        with pytest.raises(Crash):
            steps.carry_out(plan, Executor(str(tmp_path / str(attempt))), skips_errors=False)
    steps.carry_out(UndoPlan(restart, files), Executor(str(tmp_path / "last")), skips_errors=False)
    assert tree(work) == before
    assert UndoPlan(restart, files).entries == []


async def test_it_asks_about_the_files_of_a_burst_whose_records_a_power_failure_has_lost(ash, work):
    shell(work, "mkdir -p tree/a tree/b; seq -f tree/a/%g 150 | xargs touch; tar cf tree.tar tree; rm -r tree")
    job = await Job.start(ash, work, TOOLS, restart="ask")
    await job.checkpoint()
    before = tree(work)
    assert await job.do("sh('tar xf tree.tar')") == "0"
    await until(lambda: records.CAUGHT_UP in (one.kind for one in recorded(job)))
    found, (path,) = recorded(job), log_of(job).glob(f"{records.name_of(files_of(job).undo_log.segment)}/records")
    await power_failure(job)
    synced = found[: [one.kind for one in found].index(records.LAGS) + 1]
    path.write_bytes(b"".join(one.encode() for one in synced))
    await refused(job, f"lost amid making files, and it or another program has made {work}/tree/")
    await job.restore(put_back=True)
    assert tree(work) == before


async def test_it_resumes_unasked_among_the_changes_of_neighbours_and_does_so_twice(ash, work):
    shell(work, "seq -f 'case%g' 2500 | xargs touch; echo a >other.log; echo b >other.state")
    job = await Job.start(ash, work, TOOLS + "put('own.log', 'one')")
    await job.checkpoint()
    for generation in (1, 2):
        await job.do("put('own.log', 'two', 'a'), os.makedirs('both', exist_ok=True), put('both/own', 'x')")
        shell(work, f"echo {generation} >>other.log; rm -f other.state case{generation}; touch both/other")
        await ash.reboot()
        await job.back(generation)
        assert ((work / "own.log").read_text(), os.listdir(work / "both")) == ("one", ["other"])
    assert ((work / "other.log").read_text(), (work / "other.state").exists()) == ("a\n1\n2\n", False)


async def test_the_log_follows_a_move_covers_an_older_checkpoint_and_ends_with_the_job(ash, birch, work):
    await pair(ash, birch)
    job = await Job.start(ash, work, TOOLS + "put('log', '0'); put('state', 'first')", restart="ask")
    await job.checkpoint()
    await job.checkpoint()
    await job.do("put('log', '1', 'a'), os.rename('state', 'older')")
    await job.checkpoint()
    directory = log_of(job)
    await until(lambda: [segment[1] for segment in records.segments_in(str(directory))] == [2, 3])
    await job.do("put('log', '2', 'a'), put('state', 'second')")
    await ash.client.migrate(job.id, "birch")
    assert job.runs_on(ash, birch) == ["birch"]
    await job.do("put('log', '3', 'a'), os.remove('older')")
    await birch.reboot()
    await job.lost()
    job.protected.input.forget(job.protected.input.end)  # or the job would do it all again at once
    await job.restore(number=2, on="ash")
    assert {path.name: path.read_text() for path in work.iterdir()} == {"log": "0", "state": "first"}
    await savedkit.kill(job)
    await until(lambda: not directory.exists())


@pytest.mark.parametrize("then", ["put('count', '3')", "None"])
async def test_it_asks_about_a_file_that_another_program_has_rewritten_with_the_same_size(ash, work, then):
    job = await Job.start(ash, work, TOOLS + "put('count', '0')", restart="ask")
    await job.checkpoint()
    await job.do("put('count', '1')")
    await has_closed(job, "count")
    shell(work, "printf 2 >count")
    await job.do(then)
    await power_failure(job)
    await refused(job, f"job and another program have both changed {work}/count since")


@pytest.mark.parametrize("when", ["between its own lines", "after the crash"])
async def test_it_asks_about_a_file_that_another_program_has_written_too(ash, work, when):
    job = await Job.start(ash, work, TOOLS + "put('common', 'a'); put('own', 'a')", restart="ask")
    await job.checkpoint()
    await job.do("put('common', 'b', 'a'), put('own', 'b', 'a')")
    await has_closed(job, "common")
    if when == "between its own lines":
        shell(work, "printf N >>common")
        await job.do("put('common', 'c', 'a')")
        assert "another program" in (await listed(job)).why_not
    await power_failure(job)
    if when == "after the crash":
        shell(work, "printf Nc >>common")
    hint = await refused(job, f"job and another program have both changed {work}/common since")
    assert ("--put-back" in hint, (work / "own").read_text()) == (True, "ab")
    if when == "after the crash":
        await job.restore(put_back=True)
        assert ((work / "common").read_text(), aside(ash, work / "common")) == ("a", b"bNc")
    else:
        assert "Not put back" in (await job.restore(as_is=True)).text
        assert (work / "common").read_text() == "abNc"
    assert (work / "own").read_text() == "a"


@pytest.mark.parametrize("when", ["opened before the checkpoint", "opened after it", "after the crash"])
async def test_it_asks_before_it_cuts_an_open_log_to_which_another_program_has_appended(ash, work, when):
    job = await Job.start(ash, work, TOOLS + "put('rows', 'a')", restart="ask")
    if when == "opened after it":
        await job.checkpoint()
    await job.do("(log := open('rows', 'ab', 0)).write(b'')")
    if when != "opened after it":
        await job.checkpoint()
    await job.do("log.write(b'b')")
    if when == "after the crash":
        await power_failure(job)
        shell(work, f"touch -d 'last minute' {log_of(job)}/*; printf N >>rows")
    else:
        await until(lambda: shell(work, "printf N >>rows") or records.SHARED in (one.kind for one in recorded(job)))
        await job.do("log.write(b'c')")
        await power_failure(job)
    rows = (work / "rows").read_text()
    await refused(job, f"job and another program have both changed {work}/rows since")
    await job.restore(as_is=True)
    assert (work / "rows").read_text() == rows


def unreported(path):
    """Open a file for appending.  Until it is closed the job's node reports nothing, as if this were another node."""
    return open(path, "ab", 0)


WAITS_FOR_N = "next(1 for _ in iter(int, 1) if open('rows', 'rb').read().endswith(b'N'))"
WAYS = {
    "write": "log.write(b'c')",
    "writev on a duplicate": "os.writev(os.dup(log.fileno()), [b'c', b'c'])",
    "a child that inherits it": "__import__('subprocess').call(['printf', 'c'], stdout=log)",
    "a shell's redirection": "sh('printf c >>rows')",
}


async def has_noticed(job):
    await until(lambda: records.SHARED in (one.kind for one in recorded(job)))


@pytest.mark.parametrize("way", WAYS)
async def test_it_asks_about_a_line_from_elsewhere_that_the_job_follows_at_once(ash, work, way):
    job = await Job.start(ash, work, TOOLS + "log = open('rows', 'ab', 0)", restart="ask")
    await job.checkpoint()
    follows = asyncio.ensure_future(job.do(f"put('waits'), {WAITS_FOR_N}, {WAYS[way]}"))
    await until((work / "waits").exists)
    with unreported(work / "rows") as other:
        other.write(b"N" * 1000)  # more than the job's answers
        await follows
        await has_noticed(job)
        await power_failure(job)
    await refused(job, f"job and another program have both changed {work}/rows since")


@pytest.mark.parametrize("opened", ["before the checkpoint", "after it"])
async def test_it_asks_about_one_byte_of_a_neighbour_in_a_log_that_never_rests(ash, work, opened):
    job = await Job.start(ash, work, TOOLS, restart="ask")
    chatter = "sh('while :; do echo own; echo other >/dev/null; done >>rows 2>>rows &')"
    if opened == "after it":
        await job.checkpoint()
    await job.do(chatter)
    await until(lambda: (work / "rows").exists() and (work / "rows").stat().st_size)
    if opened != "after it":
        await job.checkpoint()
    shell(work, "printf N >>rows")
    await has_noticed(job)
    await power_failure(job)
    await refused(job, f"job and another program have both changed {work}/rows since")


@pytest.mark.parametrize(("quick", "asks"), [(True, True), (False, False)], ids=["this release", "0.2.0"])
async def test_a_line_two_seconds_after_the_last_beat_is_foreign_if_the_beat_was_quick(ash, work, quick, asks):
    job = await Job.start(ash, work, TOOLS + "log = open('rows', 'ab', 0)", restart="ask")
    await job.checkpoint()
    files, kept = files_of(job), [one for one in recorded(job) if quick or one.kind != records.QUICK]
    (segment,) = log_of(job).iterdir()
    await power_off(ash)
    (segment / records.RECORDS).write_bytes(b"".join(one.encode() for one in kept))
    shell(work, "printf N >>rows")
    os.utime(segment, ns=(0, (work / "rows").stat().st_mtime_ns - 2 * 10**9))
    assert bool(UndoPlan(Restart("", (), same_node=True, as_is=True), files).doubt) == asks


@pytest.mark.parametrize("line", ["N", ""], ids=["a neighbour's line", "none"])
async def test_a_line_that_comes_while_the_job_moves_is_foreign(ash, birch, work, monkeypatch, line):
    await pair(ash, birch)
    job = await Job.start(ash, work, TOOLS + "log = open('rows', 'ab', 0)", restart="ask")
    await job.checkpoint()
    await job.do("log.write(b'a')")
    restore = Pod.restore

    with unreported(work / "rows") as other:

        async def restore_later(*arguments, **named):
            other.write(line.encode())
            return await restore(*arguments, **named)

        monkeypatch.setattr(Pod, "restore", restore_later)
        await ash.client.migrate(job.id, "birch")
    await job.do("log.write(b'b')")
    assert (work / "rows").read_text() == f"a{line}b"
    assert bool(UndoPlan(Restart("", (), same_node=True, as_is=True, running=True), files_of(job)).doubt) == bool(line)


async def test_readers_and_the_jobs_own_children_and_orphans_are_not_other_writers(ash, work):
    job = await Job.start(ash, work, TOOLS + "log = open('rows', 'ab', 0); log.write(b'a')", restart="ask")
    await job.checkpoint()
    with (work / "rows").open():
        await job.do("sh('for i in $(seq 40); do (seq 300 >>rows 2>>rows &) | cat; seq 300 >>rows; done')")
        for way in WAYS.values():
            await job.do(way)
            (work / "rows").read_bytes()
        await job.checkpoint()
    assert records.SHARED not in (one.kind for one in recorded(job))


async def test_a_log_that_the_job_writes_through_several_descriptors_is_its_own(ash, work):
    job = await Job.start(ash, work, TOOLS + "log = open('rows', 'ab', 0); log.write(b'a')", restart="ask")
    await job.checkpoint()
    await job.do("[(log.write(b'b'), sh('(echo c; sleep 0.05; echo d) >>rows; sleep 0.1')) for _ in range(5)]")
    await job.do("len([log.write(b'e') for _ in range(200_000)])")
    await power_failure(job)
    await job.restore()
    assert (work / "rows").read_text() == "a"


async def test_what_is_overwritten_through_a_descriptor_for_appending_is_undone(ash, work):
    shell(work, "for name in early late placed listed; do echo 0 >$name; done")
    job = await Job.start(ash, work, TOOLS + "early = open('early', 'a+b')", restart="ask")
    await job.checkpoint()
    before = contents(work)
    await job.do("bump(early), bump(open('late', 'a+b'))")
    await job.do("call(328, (one := open('placed', 'a')).fileno(), (ctypes.c_char_p * 2)(b'X', 1), 1, 0, 0, 32)")
    rights = bytes.fromhex("02000000 01000400ffffffff 04000000ffffffff 20000000ffffffff")
    await job.do(f"call(188, b'listed', b'system.posix_acl_access', {rights!r}, {len(rights)}, 0)")
    assert [(work / name).read_text() for name in ("early", "late")] == ["1\n", "1\n"]
    await power_failure(job)
    await job.restore()
    assert contents(work) == before


I386_UNLINK = (
    "(code := __import__('mmap').mmap(-1, 64, prot=7)).write(bytes.fromhex('53 b80a000000 31db cd80 5b c3')), "
    "ctypes.CFUNCTYPE(None)(ctypes.addressof(ctypes.c_char.from_buffer(code)))()"
)


@pytest.mark.parametrize(
    ("escape", "why"),
    [
        ("call(316, -100, b'a', -100, b'b', 4)", "it has called renameat2 with a flag"),
        ("call(437, -100, b'/a', bytes([1] + [0] * 15 + [16] + [0] * 7), 24)", "it has called openat2 with a flag"),
        (I386_UNLINK, "it has made a system call of 32-bit programs"),
    ],
    ids=["whiteout", "in a root", "int 0x80"],
)
async def test_after_a_call_that_is_not_understood_it_asks_although_nothing_nearby_has_changed(ash, work, escape, why):
    if escape == I386_UNLINK and not runs_plainly(escape):
        pytest.skip("this kernel runs no 32-bit code")
    job = await Job.start(ash, work, TOOLS, restart="ask")
    await job.checkpoint()
    await job.do(escape)
    await power_failure(job)
    await refused(job, f"cannot tell which files the job has changed since the checkpoint: {why}")
    await job.restore(as_is=True)


def runs_plainly(code):
    return not subprocess.run([sys.executable, "-c", f"import ctypes; {code}"], check=False).returncode


async def test_without_a_log_it_asks_about_a_file_that_is_not_nearby(ash, work):
    (work / "run").mkdir()
    job = await without_a_log(ash, work / "run", TOOLS)
    await job.do("put('../rows', 'a', 'a')")
    await power_failure(job)
    assert (await refused(job, "it has no undo log here")).endswith("--as-is")


async def test_a_file_that_is_too_large_to_protect_is_named_at_once(ash, work):
    ash.config = replace(ash.config, checkpoint_files=1 << 20)
    await ash.again()
    for name in ("large", "deleted"):
        (work / name).write_bytes(b"x" * (2 << 20))
    if can_clone(work / "large"):
        pytest.skip("on this file system a copy takes no room")
    job = await Job.start(ash, work, TOOLS, restart="ask")
    await job.checkpoint()
    await job.do("put('large', 'y', 'r+'), os.remove('deleted')")
    await until(lambda: job.home.streams.unprotected)
    (view,) = (await ash.client.snapshot()).jobs
    assert f"{work}/large is too large to protect: raise checkpoint_files" in view.note
    await power_failure(job)
    await refused(job, "large is too large to protect, and the job has changed it", put_back=True)
    await job.restore(as_is=True)
    assert ((work / "large").read_bytes()[:2], (work / "deleted").stat().st_size) == (b"yx", 2 << 20)


@pytest.mark.parametrize(
    ("escape", "why"),
    [
        ("ctypes.CDLL(None).syscall(425, 0, 0)", "it has called io_uring_setup"),
        ("sh('strace -o /dev/null touch traced')", "one of its programs was debugged"),
        ("sh('unshare -Urm touch traced')", "it has run a container or a sandbox"),
    ],
)
async def test_where_a_call_may_have_got_around_the_trap_it_names_what_has_changed_nearby(ash, work, escape, why):
    if "strace" in escape and not shutil.which("strace"):
        pytest.skip("needs strace")
    job = await Job.start(ash, work, TOOLS + "put('own', 'a')", restart="ask")
    await job.checkpoint()
    await job.do(f"put('own', 'b', 'a'), {escape}")
    (work / "traced").touch()
    await power_failure(job)
    await refused(job, f"{work}/traced has been made since the checkpoint, .*: {why}")
    await job.restore(put_back=True)
    assert {path.name: path.read_text() for path in work.iterdir()} == {"own": "a"}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")
async def test_the_log_of_another_user_is_not_used(ash, work):
    job = await Job.start(ash, work, TOOLS, restart="ask")
    await job.checkpoint()
    await job.do("put('new')")
    await power_failure(job)
    os.chown(log_of(job), 61241, -1)
    await refused(job, "new has been made since the checkpoint, and omview has no record")
    os.chown(log_of(job), 0, -1)
    await job.restore()
    assert os.listdir(work) == []


async def test_a_deleted_file_that_is_still_open_does_not_hinder_the_next_checkpoint(ash, work):
    job = await Job.start(ash, work, TOOLS + "put('input', 'old')", restart="ask")
    await job.checkpoint()
    assert await job.do("os.fstat((held := open('input')).fileno() if not sh('') else 0).st_nlink") == "1"
    assert await job.do("os.remove('input') or os.fstat(held.fileno()).st_nlink") == "0"
    await job.checkpoint()
    await power_failure(job)
    await job.restore()
    assert (await job.do("held.read()"), os.listdir(work)) == ("old", [])


async def test_trapped_calls_are_not_interrupted_by_signals(ash, work):
    timer = "import signal; signal.signal(14, lambda *_: 0); signal.setitimer(0, 0.002, 0.002)"
    job = await Job.start(ash, work, TOOLS + timer)
    await job.checkpoint()
    assert await job.do("len([(os.mkdir('d'), os.rename('d', 'e'), os.rmdir('e')) for _ in range(30)])") == "30"


async def test_a_running_job_can_be_given_checkpoints(ash, work):
    job = await savedkit.start(ash, work, TOOLS + "put('log', 'a')")
    with pytest.raises(UsageError, match="has no checkpoints") as raised:
        await job.checkpoint()
    assert raised.value.hint.endswith("omview job sim --checkpoint 10m")
    with pytest.raises(UsageError, match="from one second"):
        await ash.client.set_job(job.id, ("--checkpoint", "nan"))
    assert "a checkpoint every" in await ash.client.set_job(job.id, ("--checkpoint", "7200"))
    await job.checkpoint()
    await ash.client.set_job(job.id, ("--checkpoint", "3600"))
    assert job.protected.policy.every_s == 3600
    await job.do("put('log', 'b', 'a')")
    await power_failure(job)
    await job.restore()
    await job.do("put('log', 'c', 'a')")
    assert (work / "log").read_text() == "ac"


async def test_a_save_can_have_a_log_as_under_batch(ash, work):
    (place := work / "batch").mkdir()
    job = await savedkit.start(ash, work, TOOLS + "put('log', 'a')")
    await savedkit.save(job, place / "job", keep_running=True, undo_logs=str(place))
    for neighbour in ("one", "two"):
        await job.do("put('log', 'b', 'a'), put('new')")
        await savedkit.kill(job)
        (work / neighbour).touch()
        job = await savedkit.resume(ash, place / "job", again=True, records=neighbour == "one")
        assert ((work / "log").read_text(), (work / "new").exists(), (work / "one").exists()) == ("a", False, True)
    assert not list(place.glob(f"{records.PREFIX}*"))


async def test_a_save_that_keeps_the_job_running_begins_a_log_beside_its_file(ash, work):
    for name in ("run", "tables", "saves"):
        (work / name).mkdir()
    job = await savedkit.start(ash, work / "run", TOOLS)
    for row in "ab":
        await savedkit.save(job, work / "saves/job", keep_running=True)
        await job.do(f"put('../tables/rows', '{row}', 'a')")
    assert len(list(work.glob("saves/job.undo/*/*"))) == 1
    await savedkit.kill(job)
    await savedkit.resume(ash, work / "saves/job")
    assert ((work / "tables/rows").read_text(), (work / "saves/job.undo").exists()) == ("a", False)


def draw(chance, count):
    """Commands on a few names, so that they meet each other.  Many fail, which must change nothing either."""
    names = ["a", "b", "c", "d", "e", "d/a", "d/e", "e/a", "e/d", "d/e/a"]
    forms = (
        "echo {n} >{0}", "echo {n} >>{0}", "echo {n} >>{0}", "printf {n} 1<>{0}", "mv -T {0} {1}", "mv -T {0} {1}",
        "mv -nT {0} {1}", "rm {0}", "rm -r {0}", "mkdir {0}", "mkdir {0}", "rmdir {0}", "ln -T {0} {1}",
        "ln -sT {1} {0}", "truncate -s 1 {0}", "cp -T {0} {1}", "chmod u=rwx,go=r {0}", "sed -i s/1/x/ {0}",
    )  # fmt: skip
    return "; ".join(chance.choice(forms).format(*chance.sample(names, 2), n=n) for n in range(count))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
async def test_generated_changes_are_undone(ash, work, seed):
    chance = random.Random(seed)
    job = await Job.start(ash, work, TOOLS, restart="ask")

    async def change(count):
        await job.do(f"sh('exec 2>/dev/null; {draw(chance, count)}')")

    for _ in range(2):
        await change(30)
        await job.checkpoint()
        before = tree(work)
        await change(120)
        await power_failure(job)
        await job.restore()
        assert tree(work) == before
