"""A job gets what the shell would give it: the real `omview run`, started by bash, against real engines."""

import asyncio
import os
import signal
import socket
import sys
from pathlib import Path

import pytest

from omcore.errors import NotMovable
from omcore.protocol import messages
from tests.support.engines.kit import pair
from tests.support.systemkit import ANA, in_own_world, omview, system_engines
from tests.support.userkit import as_nobody
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]

LINES = 150_000
COPY = """
import os
os.set_blocking(6, False)
try:
    while True:
        os.write(5, bytes(100_000))
except BrokenPipeError:
    pass
while data := os.read(3, 30_011):
    os.write(4, data)
    if os.path.exists("slowly"):
        os.read(0, 1)
"""


@pytest.fixture
async def shell(ash, tmp_path):
    """Starts bash with a script in which `omview` talks to ash."""
    (ash.places.runtime.parent / "omview").symlink_to(ash.places.runtime)
    (tmp_path / "omview").write_text(f'#!/bin/sh\nexec {sys.executable} -P -m omview "$@"\n')
    (tmp_path / "omview").chmod(0o755)
    places = {f"XDG_{name}_HOME": str(tmp_path / name) for name in ("STATE", "CONFIG", "DATA")}
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "XDG_RUNTIME_DIR": str(ash.places.runtime.parent), **places}
    started = []

    async def start(script, **more):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
        words = ("bash", "--norc", "-c", f"{script}\nexit $?")
        started.append(
            await asyncio.create_subprocess_exec(*words, env=env, cwd=tmp_path, start_new_session=True, **pipes, **more)
        )
        return started[-1]

    yield start
    for child in started:
        if child.returncode is None:
            os.killpg(child.pid, signal.SIGKILL)
            await child.wait()


async def said(child):
    async with asyncio.timeout(2 * WAIT_S):
        out, err = await child.communicate()
    return child.returncode, out.decode(), err.decode()


@pytest.fixture
def engine_under_nohup():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    yield
    signal.signal(signal.SIGHUP, before)


async def test_signals_limits_and_priorities_are_the_callers(engine_under_nohup, shell):
    look = "grep -E '^(Sig[IB]|Umask|Cpus_allowed:|Max)' /proc/self/status /proc/self/limits"
    more = "sh -c 'nice; ionice; cat /proc/self/personality /proc/self/oom_score_adj; echo $LC_CTYPE'"
    cpu = min(os.sched_getaffinity(0))
    caller = "env --default-signal=HUP --block-signal=USR2 nice -n 1 ionice -c2 -n6 "
    caller += f"taskset -c {cpu} setarch -R choom -n 999 --"
    script = f"""trap '' USR1 PIPE; umask 027; ulimit -Sl 12 -Sn 77
    {caller} {look} >plain; {caller} {more} >>plain
    {caller} omview run -- {look} >job; {caller} omview run -- {more} >>job
    diff plain job"""
    assert await said(await shell(script)) == (0, "", "")


@pytest.fixture
def engine_on_one_core():
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(before)})
    yield
    os.sched_setaffinity(0, before)


async def test_a_job_has_its_settings_before_it_first_runs(engine_on_one_core, shell):
    """With real-time priority the job is over before its shim gets the core again."""
    if (await said(await shell("chrt -f 1 true")))[0]:
        pytest.skip("real-time priority is not allowed")
    job = "cat /proc/self/oom_score_adj /proc/self/coredump_filter"
    script = f"echo 0x11 >/proc/self/coredump_filter; chrt -f 1 choom -n 999 -- omview run -- {job}"
    assert await said(await shell(script)) == (0, "999\n00000011\n", "")


async def test_files_and_pipes_reach_the_job_and_what_it_leaves_stays_for_the_caller(shell, tmp_path):
    job = """read a <&3; read b <&4; echo $a $b $(cat $1) >&5; echo new >&6; printf X >&7; echo 1; echo 2 >&8; echo 3
    seq 50000 >$2"""
    script = f"""seq 3 >in; echo old >log; echo abc >both
    {{ echo first >&5
       omview run -- sh -c '{job}' sh <(echo sub) >(wc -l >&5) 6>>log 7<>both 8>&1; wait $!
       cat <&3; cat <&4; }} 3<in 4< <(seq 4 6) 5>out"""
    assert await said(await shell(script)) == (0, "1\n2\n3\n2\n3\n5\n6\n", "")
    files = [(tmp_path / name).read_text() for name in ("out", "log", "both")]
    assert files == ["first\n1 4 sub\n50000\n", "old\nnew\n", "Xbc\n"]


async def test_a_lock_of_the_job_is_real_and_one_of_the_caller_is_the_jobs_too(shell):
    script = "exec 8>guard; flock 8; omview run -- sh -c 'flock -n 8; echo $?; flock -n 9; echo $?' 9>guard"
    assert await said(await shell(script)) == (0, "0\n1\n", "")


async def test_leaked_descriptors_stay_out_and_what_cannot_be_passed_is_said(shell):
    reader, writer = os.pipe()
    os.write(writer, b"not the job's")
    with socket.socket(socket.AF_UNIX) as sock, os.fdopen(reader, "rb", 0) as pipe, os.fdopen(writer, "wb"):
        script = f"omview run -- sh -c 'ls /proc/$$/fd; exit 1' 3<&{sock.fileno()} {sock.fileno()}<&-"
        code, out, err = await said(await shell(script, pass_fds=(reader, sock.fileno())))
        assert (code, out, pipe.read(99)) == (1, "0\n1\n2\n", b"not the job's")
    assert "descriptor 3 is not passed to the job: it is a socket" in err
    assert f"--fd {reader}" in err


@pytest.mark.criu
async def test_no_byte_is_lost_or_repeated_by_moves_a_new_engine_and_lost_messages(ash, birch, shell, tmp_path):
    await pair(ash, birch)
    received, count = birch.node.jobs.received, iter(range(1 << 30))

    def lossy(sender, message):
        for _ in range(next(count) % 3 if isinstance(message, messages.PieceIn) else 1):
            received(sender, message)

    birch.node.jobs.received = lossy
    (tmp_path / "slowly").touch()
    out = tmp_path / "out"
    redirections = f"3< <(seq {LINES}) 4>out 5> >(head -c 500000 >/dev/null) 6< <(echo unread)"
    child = await shell(f"omview run --on birch -- {sys.executable} -ISc '{COPY}' {redirections}")
    await until(lambda: out.exists() and out.stat().st_size)
    (job,) = ash.node.jobs.homes
    for node in ("ash", "birch"):
        size = out.stat().st_size
        child.stdin.write(b"....")
        await ash.client.migrate(job, node)
        await until(lambda size=size: out.stat().st_size > size)
    await ash.revive()
    (tmp_path / "slowly").unlink()
    child.stdin.close()
    assert (await said(child))[:2] == (0, "")
    assert out.read_text() == "".join(f"{n}\n" for n in range(1, LINES + 1))


@pytest.mark.long
async def test_detached_jobs_and_lists_get_descriptors_too(shell, tmp_path):
    script = """mkfifo answer; omview run -d -- sh -c 'cat $0 >&3' <(echo detached) 3>answer >/dev/null & cat answer
    omview run -j 3 --each <(yes 'echo line >&3' | head -5) 3>out 2>/dev/null; uniq -c out | xargs"""
    assert await said(await shell(script)) == (0, "detached\n5 line\n", "")


@pytest.mark.long
async def test_make_gets_all_its_tokens_back_and_the_job_works_in_parallel(shell, tmp_path):
    (tmp_path / "inner").write_text("all: a b\na:\n\t@echo met >meet\nb:\n\t@cat meet\n")
    (tmp_path / "outer").write_text("all:\n\t+@omview run -- make -sf inner\n")
    os.mkfifo(tmp_path / "meet")
    script = "make -sj2 $(make --help | grep -q jobserver-style && echo --jobserver-style=pipe) -f outer"
    assert await said(await shell(script)) == (0, "met\n", "")


@pytest.mark.long
async def test_a_reader_that_leaves_or_a_full_disk_is_noticed(shell):
    script = """omview run -- sh -c 'exec yes >&3' 3> >(head -1); echo $?
    ulimit -f 1; omview run -- sh -c 'seq 9999 >&3' 3>out; echo $?"""
    _, out, err = await said(await shell(script))
    assert out == "y\n141\n1\n"
    assert "its output to descriptor 3 cannot be written: File too large" in err


@pytest.mark.long
@pytest.mark.parametrize("victim", ["job", "omview run"])
async def test_a_job_ends_although_nobody_takes_its_output(ash, shell, tmp_path, victim):
    os.mkfifo(tmp_path / "stuck")
    run = "omview run -- sh -c 'head -c 200000 /dev/zero >&3; touch written' 3>stuck"
    child = await shell(f"exec 8<>stuck; {run} 8<&- & echo $!; wait")
    pid = int(await child.stdout.readline())
    await until((tmp_path / "written").exists)
    (home,) = ash.node.jobs.homes.values()
    if victim == "job":
        await ash.client.signal(home.id, signal.SIGKILL)
    else:
        os.kill(pid, signal.SIGKILL)
    await until(home.ended.is_set)
    assert home.status != 0


@pytest.mark.long
@pytest.mark.criu
async def test_a_child_that_alone_holds_a_served_pipe_stays(ash, birch, shell, tmp_path, monkeypatch):
    monkeypatch.setattr("omcore.moves.parts.runner.MACHINE", "one where no call can be forwarded")
    await pair(ash, birch)
    os.mkfifo(tmp_path / "go")
    child = await shell("omview run -- sh -c '(read x <go; echo kept >&3) & exec 3>&-; echo $!; wait' 3>out")
    pid = int(await child.stdout.readline())
    (job,) = ash.node.jobs.homes
    with pytest.raises(NotMovable, match=r"Descriptor 3 of sh \d+ is a pipe to omview-pod"):
        await ash.client.move_part(job, pid, "birch")
    await asyncio.to_thread((tmp_path / "go").write_text, "\n")
    assert (await said(child), (tmp_path / "out").read_text()) == ((0, "", ""), "kept\n")


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_an_ordinary_user_gets_the_same():
    which = "are_the_callers or no_byte or alone_holds"
    words = [sys.executable, "-m", "pytest", "-n", "0", "-q", "-p", "no:cacheprovider", __file__, "-k", which]
    done = as_nobody(words, Path(__file__).parents[2], 300)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]


async def under_system_engines():
    async with system_engines() as (one, _):
        job = "cat $0 >&3; grep SigIgn /proc/self/status >&2"
        before = ("bash", "-c", 'trap "" USR1; "$@" <(seq 200000) 3> >(wc -l); wait $!', "bash")
        words = ("run", "--on", "birch", "--", "sh", "-c", job)
        lines, _, mask = (await omview(one, ANA, *words, before=before)).split()
        assert (lines, bool(int(mask, 16) >> signal.SIGUSR1 - 1 & 1)) == ("200000", True)


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's")
def test_a_user_of_a_system_engine_gets_the_same():
    in_own_world(__name__, "under_system_engines")
