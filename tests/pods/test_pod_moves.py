"""Jobs that hop from pod to pod with CRIU and notice nothing."""

from __future__ import annotations

import asyncio
import os
import signal
import sqlite3
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed, ImageRefused, PodError
from omcore.host.criu import Criu
from omcore.pods.control.pod import Pod
from omcore.protocol import frames
from tests.support.pods.kit import CRIU, PYTHON, SYSTEM_V, WAIT_FOR_SIGNALS, Home, Job, Sink, home
from tests.support.waiting import until, wait_for

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

NUMBER_LINES = """
import sys, time
for number, line in enumerate(sys.stdin, 1):
    sys.stdout.write(f"{number} {line}")
    if number % 100 == 0:
        sys.stderr.write(f"e{number}\\n")
        sys.stdout.flush()
sys.exit(number % 256)
"""


async def test_a_dump_that_is_undone_loses_nothing() -> None:
    async with home() as here:
        script = "sleep 0.1 & echo forked; wait; while read x; do echo got $x; done; exit 4"
        job = await here.start(["sh", "-c", script])
        job.type(b"one\ntwo\n")
        # A fork during the dump makes it fail, and only an engine tries again.
        await job.sink.until(lambda: job.sink.taken == 8 and b"forked" in job.sink.out())
        for round_ in range(2):
            report = await job.pod.dump(here.images(), 20)
            assert report.image_bytes > 10_000
            job.type(b"frozen%d\n" % round_)
            with pytest.raises(CheckpointFailed, match="the pod is frozen"):
                await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            assert job.pod.phase == "running"
        job.eof()
        assert await job.sink.status() == 4
        assert job.sink.out() == b"forked\ngot one\ngot two\ngot frozen0\ngot frozen1\n"


async def test_criu_knows_the_kernel_before_a_job_stands_still() -> None:
    async with home() as here:
        await (await here.pod(Sink())).probe()
        known = (here.path / "kdat").stat().st_ino
        job = await here.start(["cat"])
        with pytest.raises(PodError, match="the pod is running"):
            await job.pod.probe()
        await job.pod.dump(here.images(), 20)
        assert (here.path / "kdat").stat().st_ino == known  # else the dump had found out itself
        job.kill(signal.SIGKILL)


def line(number: int) -> bytes:
    return b"line %d %s\n" % (number, b"x" * (number % 90))


class Feeder:
    """Types numbered lines as fast as they are taken, until told to stop."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.lines = 0
        self.stop = False

    async def run(self) -> None:
        while not self.stop:
            self.job.type(b"".join(line(n) for n in range(self.lines + 1, self.lines + 1001)))
            self.lines += 1000
            await self.job.sink.until(lambda: len(self.job.typed) - self.job.sink.taken < 100_000)
        self.job.eof()


async def test_streams_are_exact_under_load_for_several_hops() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", NUMBER_LINES])
        feeder = Feeder(job)
        feeding = asyncio.create_task(feeder.run())
        for _ in range(4):
            await job.sink.more("out", 200_000)
            await job.hop()
        feeder.stop = True
        await feeding
        job.eof()
        assert await job.sink.status() == feeder.lines % 256
        assert job.sink.out() == b"".join(b"%d %s" % (n, line(n)) for n in range(1, feeder.lines + 1))
        assert job.sink.out("err") == b"".join(b"e%d\n" % n for n in range(100, feeder.lines + 1, 100))


async def test_input_that_was_closed_but_not_read_travels_too() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "echo up; kill -STOP $$; cat; exit 2"])
        await job.sink.until(lambda: job.sink.stopped == signal.SIGSTOP)
        job.type(b"kept " * 1000)
        job.eof()
        await job.sink.until(lambda: job.sink.taken == 5000)
        await job.hop()
        await job.hop()
        assert job.pod.stopped == signal.SIGSTOP  # the user stopped it, the user lets it go on
        job.kill(signal.SIGCONT)
        assert await job.sink.status() == 2
        assert job.sink.out() == b"up\n" + b"kept " * 1000


async def test_output_that_nobody_took_travels_too() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "seq 200000; echo end >&2; exit 6"], ack=False)
        await job.sink.until(lambda: len(job.sink.out()) >= 256 * 1024)
        have = len(job.sink.out())
        job.pod.acknowledge("out", 1000)
        await job.hop()
        job.sink.ack = True
        job.pod.acknowledge("out", have)
        assert await job.sink.status() == 6
        assert job.sink.out() == b"".join(b"%d\n" % n for n in range(1, 200_001))


async def test_a_job_that_ends_before_its_dump_keeps_the_output_that_nobody_took() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "seq 200000; exit 6"], ack=False)
        await job.sink.until(lambda: len(job.sink.out()) == frames.PIPE_WINDOW)
        pid = job.pid
        job.pod.acknowledge("out", frames.BULK)  # the rest then fits into the pipe
        await until(lambda: not os.path.exists(f"/proc/{pid}"))
        with pytest.raises(CheckpointFailed, match="the job has just ended"):
            await job.hop()
        job.sink.ack = True
        job.pod.acknowledge("out", len(job.sink.out()))
        assert await job.sink.status() == 6
        assert job.sink.out() == b"".join(b"%d\n" % n for n in range(1, 200_001))


async def test_a_stream_that_nobody_reads_stays_closed() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "echo one; read x; echo two; echo err$? >&2; exit 5"])
        await job.sink.until(lambda: job.sink.out() == b"one\n")
        job.pod.close_output("out")
        await job.hop()
        await job.hop()
        job.type(b"\n")
        status = await job.sink.status()
        assert status in (5, -signal.SIGPIPE)
        assert job.sink.out() == b"one\n"


async def test_a_pipeline_of_bash_goes_on() -> None:
    script = (
        "{ seq 30000; read go; } | while read x; do echo $((x * 2)); done |"
        " awk '{s += $1} END {print s}' | sed s/^/sum=/; exit 4"
    )
    async with home() as here:
        job = await here.start(["bash", "-c", script])
        for _ in range(2):
            await job.hop()
        job.type(b"go\n")
        assert await job.sink.status() == 4
        assert job.sink.out() == b"sum=900030000\n"


async def test_a_sleep_goes_on_sleeping_in_four_hops_at_once() -> None:
    async with home() as here:
        jobs = [
            await here.start(["sh", "-c", f"read x; sleep 1000; test $? = 137 && exit {code}"]) for code in range(1, 5)
        ]
        spares = [await here.pod(job.sink) for job in jobs]
        for job in jobs:
            job.type(b"go\n")
            await until_child(job, "sleep")
        await asyncio.gather(*(job.move_to(spare) for job, spare in zip(jobs, spares, strict=True)))
        for job in jobs:
            os.kill(await until_child(job, "sleep"), signal.SIGKILL)
        assert [await job.sink.status() for job in jobs] == [1, 2, 3, 4]


async def test_a_database_writer_keeps_its_locks(tmp_path: Path) -> None:
    script = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("create table t (n)")
db.execute("begin immediate")
for n in range(3000):
    db.execute("insert into t values (?)", (n,))
    if n == 1000:
        print("half", flush=True)
        sys.stdin.readline()
db.execute("commit")
"""
    path = tmp_path / "test.db"
    async with home() as here:
        job = await here.start([PYTHON, "-c", script, str(path)])
        await job.sink.until(lambda: job.sink.out() == b"half\n")
        images = here.images()
        other = await here.pod(job.sink)
        await job.pod.dump(images, 20)
        await job.pod.retire()  # the stopped source still holds the lock on the shared file system
        await other.restore(images, 20)
        await job.go_on(other)
        job.type(b"go\n")
        assert await job.sink.status() == 0
    with sqlite3.connect(path) as db:
        assert db.execute("select count(*) from t").fetchone() == (3000,)
        assert db.execute("pragma integrity_check").fetchone() == ("ok",)


@pytest.mark.skipif(os.geteuid() != 0, reason="these are refused to an ordinary user")
async def test_system_v_memory_queues_and_semaphores_go_along() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", SYSTEM_V])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        assert await job.pod.system_v() == (1, 1, 1)
        for _ in range(2):
            await job.hop()
        job.type(b"\n")
        assert await job.sink.status() == 5
        assert job.sink.out() == b"up\nhello 7 msg 5\n"


async def test_a_terminal_program_hops_with_typed_ahead_input() -> None:
    script = "stty -echo; sleep 0.3; kill -STOP $$; read a; echo [$a]; read b; stty echo; echo [$b]; stty size; exit 3"
    async with home() as here:
        job = await here.start(["sh", "-c", script], tty=(0, 1, 2))
        await job.sink.until(lambda: job.sink.stopped == signal.SIGSTOP)
        job.pod.resize(31, 99)
        job.type(b"first line\nsecond partial")
        await job.sink.until(lambda: job.sink.taken == len(job.typed))
        await job.hop()
        await job.hop()
        job.type(b" end\x7f\x7f\x7fEND\n")
        await job.sink.until(lambda: job.sink.taken == len(job.typed))
        job.kill(signal.SIGCONT)
        assert await job.sink.status() == 3
        assert job.sink.out("tty").endswith(b"[first line]\r\n[second partial END]\r\n31 99\r\n")


async def test_job_control_works_after_a_hop() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"], tty=(0, 1, 2))
        await job.hop()
        job.type(b"\x1a")
        await job.sink.until(lambda: job.sink.stopped == signal.SIGTSTP)
        await job.hop()
        assert job.pod.stopped == signal.SIGTSTP
        job.kill(signal.SIGCONT)
        await job.sink.until(lambda: job.sink.stopped == 0)
        await job.hop()
        job.type(b"\x03")
        assert await job.sink.status() == -signal.SIGINT


async def test_an_interactive_shell_keeps_its_jobs() -> None:
    async with home() as here:
        job = await here.start(["bash", "--norc", "-i"], tty=(0, 1, 2))

        def out() -> bytes:
            return job.sink.out("tty")

        job.type(b"sleep 1000\n")
        await job.sink.until(lambda: b"sleep 1000\r\n" in out())
        await until_child(job, "sleep")
        await job.hop()
        job.type(b"\x1a")
        await job.sink.until(lambda: b"Stopped" in out())
        await job.hop()
        job.type(b"jobs; kill %1; while jobs -p | grep -q .; do sleep 0.05; jobs; done; echo left=$(jobs -p | wc -l)\n")
        job.type(b"exit 5\n")
        assert await job.sink.status() == 5
        assert b"left=0" in out()


async def until_child(job: Job, name: str) -> int:
    """Wait until the job's root has a child of that name, and return its PID."""
    root = job.pod.root_pid

    def named() -> list[int]:
        children = Path(f"/proc/{root}/task/{root}/children").read_text().split()
        return [int(child) for child in children if Path(f"/proc/{child}/comm").read_text().strip() == name]

    return (await asyncio.to_thread(wait_for, named))[0]


async def test_the_python_prompt_survives() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-q", "-i"], tty=(0, 1, 2))
        job.type(b"x = 6 * 7\nprint('ready')\n")
        await job.sink.until(lambda: b"\nready" in job.sink.out("tty"))
        await job.hop()
        job.type(b"print('x is', x)\n")
        await job.sink.until(lambda: b"x is 42" in job.sink.out("tty"))
        job.type(b"raise SystemExit(8)\n")
        assert await job.sink.status() == 8


async def test_a_damaged_image_is_refused_and_the_source_goes_on() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; echo $x; exit 11"])
        images = here.images()
        await job.pod.dump(images, 20)
        core = next(images.glob("core-*.img"))
        core.write_bytes(core.read_bytes()[:100])
        other = await here.pod(Sink())
        with pytest.raises(CheckpointFailed) as caught:
            await other.restore(images, 20)
        assert caught.value.text
        assert other.phase == "empty"
        await other.retire()
        (images / "relay.img").write_bytes(b"no relay")
        with pytest.raises(CheckpointFailed, match="relay state"):
            await (await here.pod(Sink())).restore(images, 20)
        await job.pod.undo()
        job.type(b"still here\n")
        assert await job.sink.status() == 11
        assert job.sink.out() == b"still here\n"


ROOT = bytes.fromhex("08 00 10 00 18 00 20 00 28 00 30 00 38 00 40 00")
"""CRIU's creds of a task of root: uid, gid, euid, egid, suid, sgid, fsuid, fsgid."""


def doctored(images: Path, how: str) -> None:
    """Alter an image in the way that CRIU restores without a word."""
    core = next(path for path in images.glob("core-*.img"))
    relay = images / "relay.img"
    state = frames.unpack(relay.read_bytes())
    task = next(iter(state["papers"]))
    if how in ("uid", "gid"):
        data = core.read_bytes()
        place = data.rindex(ROOT)  # before it are registers, zeros as well where it has not begun yet
        changed = bytearray(ROOT)
        for at in range(1 if how == "uid" else 3, len(ROOT), 4):
            changed[at] = 33
        core.write_bytes(data[:place] + changed + data[place + len(ROOT) :])
    elif how == "extra task":  # as seen from the manifest: one more was restored than had left
        del state["papers"][task]
    elif how == "task gone":
        state["papers"]["999/999"] = state["papers"][task]
    elif how == "no manifest":
        del state["papers"]
    else:
        state["papers"][task][{"groups": 2, "capabilities": 3, "no_new_privs": 4}[how]] += "1"
    relay.write_bytes(frames.pack(state))


@pytest.mark.skipif(os.geteuid() != 0, reason="the creds of root are those that the test alters")
@pytest.mark.parametrize(
    "how", ["uid", "gid", "groups", "capabilities", "no_new_privs", "extra task", "task gone", "no manifest"]
)
async def test_a_doctored_image_is_refused_and_the_source_goes_on(how: str) -> None:
    """Attack case 23: who the restored tasks are and what they may is compared with the manifest, all of it."""
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; echo $x; exit 12"])
        images = here.images()
        await job.pod.dump(images, 20)
        doctored(images, how)
        other = await here.pod(Sink())
        kind = CheckpointFailed if how == "no manifest" else ImageRefused
        with pytest.raises(kind) as caught:
            await other.restore(images, 20)
        assert caught.value.text
        assert other.phase == "empty"
        await other.retire()
        await job.pod.undo()
        job.type(b"still here\n")
        assert await job.sink.status() == 12


async def test_a_restored_copy_that_is_not_wanted_dies_in_silence() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "echo up; read x; echo $x; exit 12"])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        images = here.images()
        await job.pod.dump(images, 20)
        silent = Sink()
        other = await here.pod(silent)
        await other.restore(images, 20)
        assert other.phase == "restored"
        await other.retire()
        assert silent.ended is None
        assert not silent.gone
        await job.pod.undo()
        job.type(b"me\n")
        assert await job.sink.status() == 12


async def test_daemons_move_again_and_again_and_keep_their_places() -> None:
    """Their parents have ended, of the first also who began its session; the last one's session leader lives."""
    script = """
sh -c 'setsid sh -c "sleep 1001 &"'
sh -c 'nohup sleep 1002 >/dev/null 2>&1 &'
setsid sh -c 'sh -c "sleep 1003 &"; exec sleep 1004' &
family() { for p in $(pgrep -x sleep); do cut -d ' ' -f 1,4,5,6 /proc/$p/stat; done; }
until [ "$(family | wc -l)" = 4 ] && [ "$(family | cut -d ' ' -f 2 | sort -u)" = $$ ]; do sleep 0.01; done
echo up; while read x; do family; echo .; done; kill $(family | cut -d ' ' -f 1); exit 7
"""
    async with home() as here:
        job = await here.start(["bash", "-c", script])
        job.type(b"\n")
        await job.sink.until(lambda: job.sink.out().endswith(b".\n"))
        family = job.sink.out().removeprefix(b"up\n")
        for _ in range(4):
            await job.hop()
            job.type(b"\n")
            await job.sink.more("out", len(family))
        assert job.sink.out() == b"up\n" + 5 * family
        job.eof()
        assert await job.sink.status() == 7


async def test_a_daemon_outside_the_tree_is_refused() -> None:
    script = """
import ctypes, os, time
ctypes.CDLL(None).prctl(36, 0, 0, 0, 0)
if os.fork() == 0:
    os.setsid()
    if os.fork():
        os._exit(0)
    time.sleep(1000)
os.wait()
print("up", flush=True)
time.sleep(1000)
"""
    async with home() as here:
        job = await here.start([PYTHON, "-c", script])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        with pytest.raises(CheckpointFailed, match="left the job's tree"):
            await job.pod.dump(here.images(), 20)
        assert job.pod.phase == "running"


async def test_what_criu_cannot_dump_is_told_in_words_and_runs_on() -> None:
    script = """
import socket, sys
a = socket.socket(socket.AF_UNIX); a.connect(sys.argv[1])
print("up", flush=True)
print(sys.stdin.readline(), end="")
"""
    async with home() as here:
        path = str(here.path / "s")
        kept: list[object] = []  # a writer that nobody holds closes its connection
        server = await asyncio.start_unix_server(lambda r, w: kept.append(w), path)
        job = await here.start([PYTHON, "-c", script, path])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        with pytest.raises(CheckpointFailed, match="unix socket") as caught:
            await job.pod.dump(here.images(), 20)
        assert caught.value.hint
        assert caught.value.log_tail
        job.type(b"on\n")
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\non\n"
        server.close()


async def test_a_dump_that_takes_too_long_is_given_up() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; exit 9"])
        slow = here.path / "criu"
        slow.write_text("#!/bin/sh\nexec sleep 1000\n")
        slow.chmod(0o755)
        job.pod.criu = Criu((str(slow),), (4, 2))
        with pytest.raises(CheckpointFailed, match="longer than 1 s"):
            await job.pod.dump(here.images(), 1)
        job.type(b"\n")
        assert await job.sink.status() == 9


async def test_a_job_that_ends_while_criu_works_is_ended() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; exit 9"])
        slow = here.path / "criu"
        slow.write_text(f"#!/bin/sh\necho > {here.path}/began\nkill -KILL 2\nexec sleep 1000\n")
        slow.chmod(0o755)
        job.pod.criu = Criu((str(slow),), (4, 2))
        with pytest.raises(CheckpointFailed, match="has just ended"):
            await job.pod.dump(here.images(), 20)
        assert await job.sink.status() == -signal.SIGKILL


async def test_signals_sent_during_a_move_arrive_once() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", WAIT_FOR_SIGNALS, "10", "12"])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        other = await here.pod(job.sink)
        images = here.images()
        await job.pod.dump(images, 20)
        job.kill(signal.SIGUSR1)
        await other.restore(images, 20)
        await job.pod.retire()
        await job.go_on(other)
        assert other.counters.signals_taken == 0
        other.signal(1, signal.SIGUSR1)
        other.signal(1, signal.SIGUSR1)
        other.signal(2, signal.SIGUSR2)
        await job.sink.until(lambda: b"got 12" in job.sink.out())
        other.signal(3, signal.SIGTERM)
        await job.sink.status()
        assert job.sink.out() == b"up\ngot 10 0 0\ngot 12 0 0\n"


async def test_an_engine_that_left_during_the_dump_finds_the_job_frozen() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; echo $x"])
        dumping = asyncio.create_task(job.pod.dump(here.images(), 20))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        await job.pod.close()
        with pytest.raises(Exception, match="the pod is gone"):
            await dumping
        found = await Pod.find(job.pod.directory, job.sink, here.pods[0].criu)
        assert found is not None
        here.pods.append(found)
        job.pod = job.sink.pod = found
        if found.phase == "frozen":
            await found.undo()
        job.type(b"yes\n")
        assert await job.sink.status() == 0
        assert job.sink.out() == b"yes\n"


async def test_a_dump_of_a_job_that_ended_says_so() -> None:
    async with home() as here:
        job = await here.start(["true"])
        await job.sink.status()
        with pytest.raises(CheckpointFailed, match="ended"):
            await job.pod.dump(here.images(), 20)


async def test_a_stopped_copy_that_is_killed_takes_its_pod_along() -> None:
    async with home() as here:
        job = await start_sleeper(here)
        await job.pod.dump(here.images(), 20)
        os.kill(job.pod.root_pid, signal.SIGKILL)
        await job.sink.until(lambda: job.sink.gone)
        assert job.sink.ended is None


async def start_sleeper(here: Home) -> Job:
    return await here.start(["sleep", "1000"])


async def test_a_signal_during_a_dump_that_cannot_be_finished_is_delivered():
    async with home() as here:
        job, images = await here.start(["sleep", "600"]), here.images()
        (images / "relay.img").mkdir()
        asyncio.get_running_loop().call_soon(job.pod.signal, 1, signal.SIGTERM)
        with pytest.raises(CheckpointFailed, match="cannot be finished"):
            await job.pod.dump(images, 20)
        assert await job.sink.status() == -signal.SIGTERM
