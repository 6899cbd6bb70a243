"""A job in a pod that stays where it is: exit codes, streams, signals, terminal, engine restarts."""

from __future__ import annotations

import asyncio
import os
import select
import signal
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed, CommandNotExecutable, CommandNotFound, PodError
from omcore.pods.control.pod import Pod, read_stdio
from omcore.pods.control.spawn import SOCKET, short_name
from omcore.protocol.frames import PIPE_WINDOW, WINDOW
from omcore.types import RunSpec
from tests.support.pods.kit import PYTHON, WAIT_FOR_SIGNALS, Home, Job, Sink, count_output, home

pytestmark = pytest.mark.io


@pytest.mark.parametrize("code", [0, 7, 255])
async def test_the_exit_code_is_exact(code: int) -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", f"exit {code}"])
        assert await job.sink.status() == code
        assert job.pod.phase == "ended"
        await job.pod.end()


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL, signal.SIGUSR1])
async def test_death_by_a_signal_is_told_as_such(signum: int) -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"])
        job.kill(signum)
        assert await job.sink.status() == -signum
        assert job.sink.signals == 1


async def test_signals_are_applied_once_and_in_order() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", WAIT_FOR_SIGNALS, "10"])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        for seq in (1, 1, 3, 0):  # a repeat, a gap and an old one count nothing
            job.pod.signal(seq, signal.SIGUSR1)
        await job.sink.until(lambda: job.sink.out() == b"up\ngot 10 0 0\n")
        job.pod.signal(2, signal.SIGTERM)
        assert await job.sink.status() == -signal.SIGTERM
        assert job.sink.out() == b"up\ngot 10 0 0\n"


async def test_all_input_arrives_and_its_end() -> None:
    async with home() as here:
        job = await here.start(["wc", "-c"])
        total = 3_000_000
        while len(job.typed) < total:
            job.type(bytes(min(100_000, total - len(job.typed))))
            job.pod.feed(0, b"again")  # old input is cut off
            await job.sink.until(lambda: job.sink.taken >= len(job.typed) - WINDOW // 2)
        job.pod.feed(total + 10, b"a gap")
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"3000000\n"
        assert job.sink.taken == total


async def test_input_that_nobody_reads_is_swallowed() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "exec <&-; echo closed; sleep 1000"])
        await job.sink.until(lambda: job.sink.out() == b"closed\n")
        job.type(b"hello")
        await job.sink.until(lambda: job.sink.taken == 5)


async def test_output_is_exact_and_bounded_by_the_window() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "seq 700000; echo done >&2"], ack=False)
        await job.sink.until(lambda: len(job.sink.out()) >= PIPE_WINDOW)
        assert len(job.sink.out()) == PIPE_WINDOW
        assert job.sink.ended is None
        while job.sink.ended is None:
            acked = job.pod.counters.acked.get("out", 0)
            job.pod.acknowledge("out", min(acked + 100_000, len(job.sink.out())))
            job.pod.acknowledge("err", len(job.sink.out("err")))
            await job.sink.more("out", 1)
        assert job.sink.out() == b"".join(b"%d\n" % n for n in range(1, 700001))
        assert job.sink.out("err") == b"done\n"


async def test_a_reader_that_left_stops_the_writer() -> None:
    async with home() as here:
        job = await here.start(["yes"], ack=False)
        await job.sink.until(lambda: len(job.sink.out()) > 1000)
        job.pod.close_output("out")
        job.sink.ack = True
        job.pod.acknowledge("out", len(job.sink.out()))
        assert await job.sink.status() == -signal.SIGPIPE


async def test_what_is_left_in_the_background_runs_to_its_end() -> None:
    async with home() as here:
        rest = "while kill -0 $$ 2>/dev/null; do sleep 0.01; done; echo late; read go <&3; echo $go"
        job = await here.start(["sh", "-c", f"exec 3<&0; ({rest}) & exit 3"])
        await job.sink.until(job.sink.out)
        assert job.pod.phase == "running"
        job.type(b"last\n")
        assert await job.sink.status() == 3
        assert job.sink.out() == b"late\nlast\n"


async def test_errors_of_exec_are_told_in_words(tmp_path: Path) -> None:
    async with home() as here:
        pod = await here.pod(Sink())
        with pytest.raises(CommandNotFound, match="no-such-thing: command not found") as caught:
            await pod.start(RunSpec(("no-such-thing",), cwd="/", env=("PATH=/bin",)))
        assert caught.value.hint
        with pytest.raises(CommandNotExecutable, match="/etc/passwd: Permission denied"):
            await pod.start(RunSpec(("/etc/passwd",), cwd="/", env=()))
        with pytest.raises(PodError, match="/no/where"):
            await pod.start(RunSpec(("true",), cwd="/no/where", env=("PATH=/bin",)))
        assert pod.phase == "empty"
        with pytest.raises(CheckpointFailed, match="the pod is empty"):
            await pod.undo()
        assert await pod.start(RunSpec(("sleep", "9"), cwd="/", env=("PATH=/bin",))) > 0
        assert comm(pod.root_pid) == "sleep"


def comm(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except FileNotFoundError, ProcessLookupError:
        return ""


async def test_the_job_gets_what_its_caller_had() -> None:
    script = """
import os, resource, signal, sys
print(os.getcwd(), oct(os.umask(0)), sorted(os.environ.items()), resource.getrlimit(resource.RLIMIT_NOFILE))
print(resource.getrlimit(resource.RLIMIT_CORE)[0], sorted(os.listdir('/proc/self/fd'))[:4])
print(signal.pthread_sigmask(signal.SIG_BLOCK, []), os.getsid(0), os.getppid(), os.getpid() == os.getpgid(0))
"""
    async with home() as here:
        sink = Sink()
        pod = await here.pod(sink)
        sink.pod = pod
        limits = ((7, 77, 99), (4, 0, 0))
        run = RunSpec((PYTHON, "-c", script), "/tmp", ("A=1", "B=x=y"), umask=0o027, limits=limits)
        await pod.start(run)
        assert await sink.status() == 0
        lines = sink.out().decode().splitlines()
        assert lines[0].startswith("/tmp 0o27 ")
        assert "('A', '1'), ('B', 'x=y')" in lines[0]
        assert lines[0].endswith("(77, 99)")
        assert lines[1] == "0 ['0', '1', '2', '3']"
        assert lines[2] == "set() 1 1 True"


async def test_the_pod_hides_what_the_job_must_not_see() -> None:
    async with home() as here:
        secret = here.path / "secret"
        secret.mkdir()
        (secret / "key").write_text("x")
        sink = Sink()
        spec = here.spec()
        spec = type(spec)(spec.job, spec.directory, spec.criu, spec.kdat, masks=(str(secret),))
        pod = await Pod.create(spec, sink)
        here.pods.append(pod)
        sink.pod = pod
        show = (
            f"ls {secret} {spec.directory} | grep -c key; ls /proc | grep -c '^[0-9]'; touch {secret}/a; ls /proc/1/fd"
        )
        await pod.start(RunSpec(("sh", "-c", show), "/", ("PATH=/usr/bin:/bin",)))
        await sink.status()
        assert sink.out().split()[0] == b"0"
        assert int(sink.out().split()[1]) < 8
        assert b"Read-only" in sink.out("err")


async def test_a_terminal_program_sees_a_terminal() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "stty size; tty; exec cat >/dev/tty"], tty=(0, 1, 2))
        await job.sink.until(lambda: b"/dev/pts/" in job.sink.out("tty"))
        assert job.sink.out("tty").startswith(b"24 80\r\n")
        job.type(b"echo me\n")
        await job.sink.until(lambda: job.sink.out("tty").endswith(b"echo me\r\necho me\r\n"))
        job.type(b"\x04")
        assert await job.sink.status() == 0


async def test_the_window_size_follows() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", WAIT_FOR_SIGNALS, "28"], tty=(0, 1, 2))
        await job.sink.until(lambda: b"up" in job.sink.out("tty"))
        job.pod.resize(33, 101)
        await job.sink.until(lambda: b"got 28 33 101" in job.sink.out("tty"))


async def test_only_some_descriptors_may_be_the_terminal() -> None:
    async with home() as here:
        job = await here.start(
            ["sh", "-c", "test -t 0 && test ! -t 1 && test -t 2; echo $?; stty size >&2"], tty=(0, 2)
        )
        assert await job.sink.status() == 0
        assert job.sink.out() == b"0\n"
        assert job.sink.out("tty") == b"24 80\r\n"


async def test_control_c_and_control_z_do_as_in_a_shell() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"], tty=(0, 1, 2))
        job.type(b"\x1a")
        await job.sink.until(lambda: job.sink.stopped == signal.SIGTSTP)
        job.kill(signal.SIGCONT)
        await job.sink.until(lambda: job.sink.stopped == 0)
        job.type(b"\x03")
        assert await job.sink.status() == -signal.SIGINT


async def test_a_job_with_pipes_stops_and_continues_too() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"])
        job.kill(signal.SIGTSTP)
        await job.sink.until(lambda: job.sink.stopped == signal.SIGTSTP)
        job.kill(signal.SIGCONT)
        await job.sink.until(lambda: job.sink.stopped == 0)


async def test_a_new_engine_takes_over_in_the_middle() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "seq 300000; cat; exit 5"], ack=False)
        await job.sink.until(lambda: len(job.sink.out()) > 100_000)
        job.pod.acknowledge("out", 50_000)
        await job.pod.close()
        found = await Pod.find(job.pod.directory, job.sink)
        assert found is not None
        here.pods.append(found)
        assert found.phase == "running"
        assert found.root_pid == job.pod.root_pid
        job.pod = job.sink.pod = found
        job.sink.ack = True
        found.acknowledge("out", len(job.sink.out()))
        job.type(b"more")
        job.eof()
        assert await job.sink.status() == 5
        assert job.sink.out() == b"".join(b"%d\n" % n for n in range(1, 300001)) + b"more"


async def test_an_end_that_no_engine_saw_is_told_to_the_next() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; echo bye $x; exit 9"])
        await job.pod.close()
        for name in ("one", "two"):  # told again until the pod goes
            sink = Sink()
            found = await Pod.find(job.pod.directory, sink)
            assert found is not None
            here.pods.append(found)
            found.feed(0, name.encode() + b"\n")
            assert await sink.status() == 9
            assert sink.out() == b"bye one\n"
            await found.close()
        last = await Pod.find(job.pod.directory, Sink())
        assert last is not None
        await last.retire()
        assert await Pod.find(job.pod.directory, Sink()) is None


async def test_a_terminal_that_ended_unseen_keeps_its_status_and_minds_no_resize() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "read x; echo bye; exit 9"], tty=(0, 1, 2))
        await job.pod.close()
        for number in range(3):
            sink = Sink()
            found = await Pod.find(job.pod.directory, sink)
            assert found is not None
            here.pods.append(found)
            if number == 0:
                found.feed(0, b"\n")
            assert await sink.status() == 9
            found.resize(30, 90)
            assert sink.out("tty").endswith(b"bye\r\n")
            if number < 2:  # the last one stays, and is retired as all of this place are
                await found.close()


async def test_a_killed_shim_takes_everything_with_it() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"])
        root = job.pod.root_pid
        os.kill(job.pod.shim_pid, signal.SIGKILL)
        await job.sink.until(lambda: job.sink.gone)
        assert comm(root) == ""
        assert await Pod.find(job.pod.directory, job.sink) is None


async def test_where_all_ends_a_job_is_left_to_its_engine_and_ends_without_one() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", "import os; os.kill(1, 23); print('x', flush=True); input()"])
        await job.sink.until(lambda: job.sink.out() == b"x\n")
        await job.pod.close()  # what the job itself says to its PID 1 is nothing
        job.pod = await Pod.find(job.pod.directory, job.sink) or job.pod
        here.pods.append(job.pod)
        os.kill(job.pod.shim_pid, signal.SIGURG)  # as systemd does
        await job.pod.system_v()
        assert job.pod.phase == "running"
        shim = os.pidfd_open(job.pod.shim_pid)
        await job.pod.close()
        assert await asyncio.to_thread(select.select, [shim], [], [], 60.0) == ([shim], [], [])
        os.close(shim)
        assert comm(job.pod.root_pid) == ""


async def test_a_broken_connection_is_no_death() -> None:
    async with home() as here:
        job = await here.start(["sh", "-c", "echo one; read x; echo $x; exit 4"])
        await job.sink.until(lambda: job.sink.out() == b"one\n")
        for _ in range(2):
            link = job.pod.link._socket
            assert link.transport is not None
            link.transport.abort()
            await link.lost.wait()
            assert await job.pod.back()
        assert not await job.pod.back()
        job.type(b"two\n")
        assert await job.sink.status() == 4
        assert job.sink.out() == b"one\ntwo\n"
        assert not job.sink.gone


async def test_a_shim_that_dies_after_the_connection_broke_is_dead() -> None:
    async with home() as here:
        job = await here.start(["sleep", "1000"])
        assert job.pod.link._socket.transport is not None
        job.pod.link._socket.transport.abort()
        await job.pod.link._socket.lost.wait()
        os.kill(job.pod.shim_pid, signal.SIGKILL)
        await job.sink.until(lambda: job.sink.gone)
        assert not await job.pod.back()


@pytest.mark.slow
async def test_a_hundred_megabytes_of_output_arrive() -> None:
    async with home() as here:
        assert await count_output(await here.start(["head", "-c", str(100 << 20), "/dev/zero"])) == 100 << 20


async def test_two_pods_know_nothing_of_each_other() -> None:
    async with home() as here:
        jobs = await asyncio.gather(*(start_counter(here) for _ in range(3)))
        for code, job in enumerate(jobs):
            job.type(b"%d\n" % code)
        assert [await job.sink.status() for job in jobs] == [0, 1, 2]


async def start_counter(here: Home) -> Job:
    return await here.start(["sh", "-c", "read x; exit $x"])


def test_a_relay_state_that_another_node_made_too_large_is_not_read(tmp_path: Path) -> None:
    with open(tmp_path / "relay.img", "wb") as file:
        file.truncate(1 << 36)  # sparse here; a move's limit is of that size for a big job
    with pytest.raises(ValueError, match="too large"):
        read_stdio(tmp_path)


async def test_a_variable_without_a_name_does_not_prevent_the_start() -> None:
    async with home() as here:
        sink = Sink()
        pod = sink.pod = await here.pod(sink)
        await pod.start(RunSpec(("/usr/bin/env",), cwd="/", env=("=nameless", "A=b")))
        assert await sink.status() == 0
        assert sink.out() == b"A=b\n"


async def test_a_shim_that_hangs_up_before_its_greeting_leaks_no_descriptor(tmp_path: Path) -> None:
    with short_name(tmp_path) as place:
        async with await asyncio.start_unix_server(lambda _, writer: writer.close(), f"{place}/{SOCKET}"):
            pod = Pod(tmp_path, None, lambda _: None)
            with pytest.raises(PodError, match="gone"):
                await pod.link.connect(30)
    assert pod.link.pidfd == -1
