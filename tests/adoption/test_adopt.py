"""Programs that nobody started through omview, typed into a real bash: adopted, moved, and it notices nothing."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import re
import signal
import socket
import sys
from pathlib import Path

import pytest

from omcore.adoption import deputy_frames, deputy_registry, image
from omcore.errors import CheckpointFailed, NotMovable, Refused
from omcore.host import injected
from omcore.host.linux import procfs, ptrace, seizure, systemd
from omcore.protocol import frames
from omcore.types import JobState
from tests.support.adoptkit import (
    CAN_ADOPT,
    Shell,
    adopted,
    asking,
    goes_on,
    is_deputy,
    maps_of,
    pss_bytes,
)
from tests.support.engines.kit import Engine, pair, seen
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT]

PIPED = """
import sys
print("ready", __import__("os").getpid(), file=sys.stderr, flush=True)
for line in sys.stdin:
    sys.stdout.write("x" + line)
sys.exit(3)
"""
FEED = """
import os, time
for number in range(6000):
    print("line", number, flush=number == 3000)
    while number == 3000 and not os.path.exists("go"):
        time.sleep(0.01)
"""
COUNT = """
import os, sys, threading
print("rea" + "dy", os.getpid(), file=sys.stderr, flush=True)
def count(fd):
    number = 0
    while not os.path.exists("stop"):
        os.write(fd, b"%d\\n" % number)
        number += 1
shared = os.open("shared", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
thread = threading.Thread(target=count, args=(shared,))
thread.start()
count(1)
thread.join()
sys.exit(4)
"""
CHECK = """
import sys
bad = wanted = 0
for line in sys.stdin:
    bad += int(line) != wanted
    wanted = int(line) + 1
print("checked", wanted, "bad", bad)
"""
SHARED = """
import fcntl, os, socket, sys, threading, time
os.mkfifo("fifo")
pipe = os.open("fifo", os.O_RDWR)
os.write(pipe, b"once")
door, lock = socket.create_server(("127.0.0.1", 0)), open("lock", "w")
def work():
    while True:
        for how, pause in ((fcntl.LOCK_EX, PAUSE), (fcntl.LOCK_UN, 0.01)):
            fcntl.flock(lock, how)
            time.sleep(pause)
threading.Thread(target=work, daemon=True).start()
print("port", door.getsockname()[1], "rea" + "dy", os.getpid(), flush=True)
for line in sys.stdin:
    print("still", os.getpid(), flush=True)
    if line == "on\\n":
        print("pipe", os.read(pipe, 99), flush=True)
        sys.exit(int(door.accept()[0].recv(9)))
    if line == "quit\\n":
        sys.exit(42)
"""
"""Has what two copies cannot have at once: a named pipe with bytes in it, a port, and a lock again and again."""
DATAGRAMS = """
import os, socket, sys
door, line, spare = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(3))
door.bind(("127.0.0.1", 0))
line.connect(("127.0.0.1", int(sys.argv[1])))
print("port", door.getsockname()[1], "rea" + "dy", os.getpid(), flush=True)
while True:
    data, sender = door.recvfrom(99)
    door.sendto(b"door " + data, sender)
    line.send(b"line " + data)
    spare.sendto(b"spare " + data, sender)
    if data == b"quit":
        sys.exit(42)
"""
"""Answers each datagram from where it came, from a socket with a far end, and from one that has no port yet."""
INNER = "PS1='in> ' bash --norc --noprofile -i -c 'echo me=$$; exec bash --norc --noprofile -i'"
MOST_DEPUTY_BYTES = 256 << 10


@pytest.mark.smoke
async def test_a_shell_notices_nothing(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    shell.type("one\n")
    await shell.see(rf"got one {pid} 80 24")
    await adopted(ash, pid, "birch")
    view = await ash.client.snapshot()
    (job,) = view.jobs
    assert (job.node, job.home, job.stdio) == (2, 1, "pty") or job.node != job.home
    shell.type("two\n")
    await shell.see(rf"got two {pid} 80 24")  # it has its own PID still
    shell.resize(33, 101)
    shell.type("three\n")
    await shell.see(rf"got three {pid} 101 33")
    assert pss_bytes(pid) <= MOST_DEPUTY_BYTES
    assert "site-packages" not in maps_of(pid)  # nothing of the engine
    shell.type("quit\n")
    await shell.ends_with("42")
    await seen(ash, lambda: all(home.ended.is_set() for home in ash.node.jobs.homes.values()))


async def test_keys_that_are_signals_reach_it(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "birch")
    shell.type("\x1a")
    await shell.see("Stopped")
    await shell.see(r"\$ ")
    await seen(ash, lambda: any(home.state() is JobState.STOPPED for home in ash.node.jobs.homes.values()))
    shell.type("fg\n")
    await shell.see("asking.py")
    shell.type("again\n")
    await shell.see(rf"got again {pid}")
    shell.type("\x03")
    await shell.see("KeyboardInterrupt")
    await shell.ends_with("130")


@pytest.mark.long
async def test_a_pipeline_goes_on_flowing(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    (root / "piped.py").write_text(PIPED)
    (root / "feed.py").write_text(FEED)
    pid = await shell.run(f"{sys.executable} feed.py | {sys.executable} piped.py | sha256sum")
    await adopted(ash, pid, "birch")
    (root / "go").touch()
    wanted = hashlib.sha256("".join(f"xline {n}\n" for n in range(6000)).encode()).hexdigest()
    await shell.see(wanted)
    await shell.ends_with("0 3 0")


@pytest.mark.long
async def test_no_instruction_is_lost_or_done_twice(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    (root / "count.py").write_text(COUNT)
    (root / "check.py").write_text(CHECK)
    pid = await shell.run(f"{sys.executable} count.py | {sys.executable} check.py")
    await adopted(ash, pid, "birch")  # while two threads count as fast as they can
    (root / "stop").touch()
    assert "bad 0" in await shell.see(r"checked \d+ bad \d+", 60.0)
    await shell.ends_with("4 0")
    shared = [int(word) for word in (root / "shared").read_text().split()]
    assert shared == list(range(len(shared)))


@pytest.mark.long
async def test_a_pipeline_stops_and_goes_on_as_one(root: Path, ash: Engine, shell: Shell) -> None:
    code = "import os, sys; open('pid', 'w').write(f'ready {os.getpid()}\\n')\n"
    (root / "middle.py").write_text(code + "for line in sys.stdin: print(line, end='')\n")
    await shell.see(r"\$ ")
    # It has no terminal among its streams, and is stopped by the terminal nevertheless.
    shell.type(f"yes | {sys.executable} middle.py 2>/dev/null | cat >/dev/null\n")
    await until(lambda: (root / "pid").exists() and (root / "pid").read_text().endswith("\n"))
    pid = int((root / "pid").read_text().split()[1])
    shell.watch(pid)
    await adopted(ash, pid, "home")
    (home,) = ash.node.jobs.homes.values()
    await seen(ash, lambda: home.terminal.attached)
    shell.type("\x1a")
    await shell.see("Stopped")
    await shell.see(r"\$ ")
    await seen(ash, lambda: home.state() is JobState.STOPPED)
    shell.type("fg\n")
    await seen(ash, lambda: home.state() is JobState.RUNNING)
    shell.type("\x03")
    await shell.ends_with("130")  # of `fg`
    await seen(ash, home.ended.is_set)
    assert home.status == -signal.SIGINT


async def test_a_tree_goes_with_its_root(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    script = f"echo rea$((0))dy $$; {asking(root)}; echo inner=$?; exit 5"
    (root / "tree.sh").write_text(script)
    pid = await shell.run("bash tree.sh", r"rea0dy (\d+)")
    await shell.see(r"ready (\d+)")
    await adopted(ash, pid, "birch")
    held = next(iter(birch.node.jobs.copies.values()))
    assert held.root_pid()
    shell.type("deep\n")
    await shell.see(r"got deep \d+")
    shell.type("quit\n")
    await shell.see("inner=42")
    await shell.ends_with("5")


@pytest.mark.long
async def test_a_child_that_nobody_has_waited_for_goes_along(root: Path, ash: Engine, shell: Shell) -> None:
    code = "import os; os.fork() or os._exit(7); os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)\n"
    (root / "parent.py").write_text(code + "print('ready', os.getpid()); input(); exit(os.wait()[1] >> 8)")
    await adopted(ash, await shell.run(f"{sys.executable} parent.py"), "home")
    shell.type("\n")
    await shell.ends_with("7")


@pytest.mark.long
async def test_a_shell_in_a_shell_keeps_its_jobs(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    pid = await shell.run(INNER, r"me=(\d+)")
    await shell.see("in> ")
    shell.type(f"{asking(root)}\n")
    await shell.see(r"ready \d+")
    await adopted(ash, pid, "birch")  # while a job of it has the foreground
    shell.type("one\n")
    await shell.see(r"got one")
    shell.type("\x1a")
    await shell.see("Stopped")
    await shell.see("in> ")
    shell.type("fg\n")
    await shell.see("asking.py")
    shell.type("two\n")
    await shell.see(r"got two")
    shell.type("\x03")
    await shell.see("KeyboardInterrupt")
    await shell.see("in> ")
    shell.type("exit 9\n")
    await shell.ends_with("9")


@pytest.mark.long
async def test_a_terminal_that_closes_hangs_up(root: Path, ash: Engine, shell: Shell) -> None:
    # A program that reads could see the end of its input before bash has passed the signal on, also without omview.
    (root / "waits.py").write_text("import os, signal; print('ready', os.getpid()); signal.pause()")
    pid = await shell.run(f"{sys.executable} waits.py")
    await adopted(ash, pid, "home")
    (home,) = ash.node.jobs.homes.values()
    await seen(ash, lambda: home.terminal.attached)
    shell.hang_up()
    await seen(ash, home.ended.is_set)
    assert home.status == -signal.SIGHUP


@pytest.mark.long
async def test_streams_that_are_one_pipe_and_an_end_of_input(root: Path, ash: Engine, shell: Shell) -> None:
    code = "import os, sys; print('rea' + 'dy', os.getpid(), flush=True)\n"
    code += "for line in sys.stdin: print('o' + line, end='', flush=True); print('e' + line, end='', file=sys.stderr)\n"
    (root / "both.py").write_text(code + "print('end', flush=True)\n")
    feed = "(while [ ! -e go ]; do sleep 0.05; done; printf 'a\\nb\\n')"
    pid = await shell.run(f"{feed} | {sys.executable} both.py 2>&1 | cat")
    await adopted(ash, pid, "home")
    (root / "go").touch()
    await shell.see("oa\\s+ea\\s+ob\\s+eb\\s+end")  # in their order
    await shell.ends_with("0 0 0")


@pytest.mark.long
async def test_a_daemon_without_a_terminal(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    code = "import os, time; open('pid', 'w').write(f'ready {os.getpid()}\\n'); time.sleep(1000)"
    (root / "daemon.py").write_text(code)
    pid = await shell.run(
        f"setsid {sys.executable} daemon.py </dev/null >/dev/null 2>&1 & until [ -s pid ]; do sleep 0.05; done; cat pid"
    )
    await adopted(ash, pid, "birch")
    (home,) = ash.node.jobs.homes.values()
    os.kill(pid, signal.SIGTERM)
    await seen(ash, home.ended.is_set)
    assert home.status == -signal.SIGTERM


@pytest.mark.long
async def test_in_the_background_it_leaves_the_terminal_alone(root: Path, ash: Engine, shell: Shell) -> None:
    code = "import os, sys, time; print('rea' + 'dy', os.getpid(), flush=True); time.sleep(1000)"
    pid = await shell.run(f'{sys.executable} -c "{code}" &')
    await adopted(ash, pid, "home")
    shell.type("echo free$((6 * 7))\n")
    await shell.see("free42")
    shell.type(f"kill -USR1 {pid}; wait {pid}; echo status=$?.\n")
    await shell.see(r"status=138\.")


async def test_killed_deputy_killed_job(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "home")
    os.kill(pid, signal.SIGKILL)
    await shell.ends_with("137")
    (home,) = ash.node.jobs.homes.values()
    await seen(ash, home.ended.is_set)
    assert home.status == -signal.SIGKILL


@pytest.mark.long
async def test_a_deputy_that_ends_as_its_machine_goes_down_takes_no_job_along(
    root: Path, ash: Engine, birch: Engine, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "birch")
    monkeypatch.setattr(systemd, "ends_programs", lambda: True)
    os.kill(pid, signal.SIGTERM)
    await shell.ends_with("143")
    (home,) = ash.node.jobs.homes.values()
    assert home.end is None
    assert await ash.client.send_signal(home.id, signal.SIGCONT) == ""  # it is still there to be told


@pytest.mark.long
async def test_a_deputy_that_is_gone_after_a_power_cut_takes_no_job_along(
    root: Path, ash: Engine, birch: Engine, shell: Shell
) -> None:
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "birch")
    await ash.close()
    os.kill(pid, signal.SIGKILL)
    await shell.ends_with("137")
    await ash.reboot()
    await ash.until(lambda view: [job.state for job in view.jobs] == [JobState.RUNNING])
    assert not list(ash.places.state.rglob(deputy_registry.ADOPTED))


async def test_a_deputy_outlives_its_engine(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "home")
    pods = [pod for copy in ash.node.jobs.copies.values() for pod in copy.pods.values()]
    assert pods
    shell.type("before\n")
    await shell.see(rf"got before {pid}")
    await ash.client.close()
    await ash.node.close()
    assert is_deputy(pid)
    shell.type("while away\n")
    from omcore.client import connect
    from omcore.engine.node.node import Node

    ash.node = Node(ash.places, ash.config, "user")
    await ash.node.start()
    ash.client = await connect(ash.places.socket)
    await shell.see(rf"got while away {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")


@pytest.mark.long
async def test_a_deputy_that_is_stopped_stops_its_job(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "home")
    (home,) = ash.node.jobs.homes.values()
    os.kill(pid, signal.SIGSTOP)  # which nobody can catch
    await shell.see("Stopped")
    await seen(ash, lambda: home.state() is JobState.STOPPED)
    shell.type("fg\n")
    await seen(ash, lambda: home.state() is JobState.RUNNING)
    shell.type("on\n")
    await shell.see(rf"got on {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")


async def test_a_wait_that_was_once_stopped_goes_on(ash: Engine, shell: Shell) -> None:
    code = "import ctypes as c, os; poll = c.CDLL(None).poll; print('ready', os.getpid()); "
    pid = await shell.run(f'{sys.executable} -c "{code}os._exit(41 + poll((c.c_int * 2)(0, 1), 1, -1))"')
    await until(lambda: b"poll" in procfs.read(pid, "wchan"))
    shell.type("\x1a")
    await shell.see("Stopped")
    await shell.see(r"\$ ")
    shell.type("fg\n")
    await until(lambda: b"poll" in procfs.read(pid, "wchan"))
    await adopted(ash, pid, "home")
    shell.type("\n")
    await shell.ends_with("42")


async def test_the_door_is_for_deputies_only(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "home")
    (job,) = ash.node.jobs.homes
    hello = frames.frame(deputy_frames.K_HELLO, frames.pack({"job": job, "offsets": [-1, -1, -1]}))
    typed = frames.frame(deputy_frames.K_TYPED, frames.IN.pack(0), b"not by you\n")
    for said in (hello + typed, typed, b"\xff" * 64, frames.frame(99, b""), hello[:-3]):
        reader, writer = await asyncio.open_unix_connection(str(ash.node.jobs.deputies.socket))
        writer.write(said)
        writer.write_eof()
        async with asyncio.timeout(20):
            with contextlib.suppress(ConnectionResetError):
                assert await reader.read() == b""  # hung up on without a word
        writer.close()
    shell.type("mine\n")
    assert "not by you" not in await shell.see(rf"got mine {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")


async def test_what_cannot_be_saved_goes_on(
    root: Path, ash: Engine, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    pid = await shell.run(asking(root))
    argv = image.dump_argv
    monkeypatch.setattr(image, "dump_argv", lambda *words, **named: [*argv(*words, **named), "--no-such-option"])
    with pytest.raises(CheckpointFailed):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


async def test_without_a_deputy_in_its_place_it_goes_on(
    root: Path, ash: Engine, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    pid = await shell.run(asking(root))
    monkeypatch.setattr(injected, "deputy", lambda: b"no program")
    before = os.listdir(f"/proc/{pid}/fd")
    with pytest.raises(CheckpointFailed, match="No deputy can be put in its place: .* Exec format error"):
        await ash.client.adopt(pid, "home")
    assert os.listdir(f"/proc/{pid}/fd") == before
    await goes_on(ash, pid, shell)


@pytest.mark.long
async def test_two_who_want_the_same(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    answers = await asyncio.gather(*(ash.client.adopt(pid, "home") for _ in range(3)), return_exceptions=True)
    refused = [answer for answer in answers if isinstance(answer, Refused)]
    assert len(refused) == 2
    assert is_deputy(pid)
    shell.type("one\n")
    await shell.see(rf"got one {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")


async def test_ports_locks_and_named_pipes_go_along(root: Path, ash: Engine, shell: Shell) -> None:
    (root / "shared.py").write_text(SHARED.replace("PAUSE", "0.02"))
    await shell.see(r"\$ ")
    shell.type(f"{sys.executable} shared.py\n")
    found = re.search(r"port (\d+) ready (\d+)", await shell.see(r"port \d+ ready \d+\s"))
    assert found is not None
    port, pid = int(found[1]), int(found[2])
    shell.watch(pid)
    await adopted(ash, pid, "home")
    shell.type("on\n")
    await shell.see("pipe b'once'\\s")
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"5")
    await shell.ends_with("5")
    writer.close()


async def test_a_full_connection_to_itself_is_named_beforehand(root: Path, ash: Engine, shell: Shell) -> None:
    door = "import socket; door = socket.create_server(('127.0.0.1', 0))"
    ends = "ends = socket.create_connection(door.getsockname()), door.accept()"
    fill = "ends[0].send(bytes(64 << 20), socket.MSG_DONTWAIT)"
    (root / "talking.py").write_text(f"{door}\n{ends}\n{fill}\nimport asking")
    pid = await shell.run(asking(root).replace("asking", "talking"))
    plan = await ash.client.plan_process(pid)
    assert {one.code for one in plan.checks if one.fatal} == {"tcp_inside"}  # without root, each end is named
    with pytest.raises(NotMovable, match="connection inside"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


@pytest.mark.long
async def test_datagrams_come_and_go_as_before(root: Path, ash: Engine, shell: Shell) -> None:
    (root / "datagrams.py").write_text(DATAGRAMS)
    with socket.socket(type=socket.SOCK_DGRAM) as ours, socket.socket(type=socket.SOCK_DGRAM) as far:
        for sock in (ours, far):
            sock.bind(("127.0.0.1", 0))
            sock.settimeout(20)

        def asked(word: bytes) -> tuple[tuple[bytes, object], ...]:
            ours.sendto(word, ("127.0.0.1", port))
            return far.recvfrom(99), *sorted(ours.recvfrom(99) for _ in range(2))

        await shell.see(r"\$ ")
        shell.type(f"{sys.executable} datagrams.py {far.getsockname()[1]}\n")
        found = re.search(r"port (\d+) ready (\d+)", await shell.see(r"port \d+ ready \d+\s"))
        assert found is not None
        port, pid = int(found[1]), int(found[2])
        shell.watch(pid)
        line, door, _ = await asyncio.to_thread(asked, b"one")
        assert (line[0], door) == (b"line one", (b"door one", ("127.0.0.1", port)))
        plan = await ash.client.plan_process(pid)
        assert {check.code for check in plan.checks if check.loss} == {"datagrams"}
        await adopted(ash, pid, "home")
        there = await asyncio.to_thread(asked, b"two")
        assert there[:2] == ((b"line two", line[1]), (b"door two", ("127.0.0.1", port)))
        assert there[2][0] == b"spare two"
        await asyncio.to_thread(asked, b"quit")
        await shell.ends_with("42")


async def refusal(engine: Engine, pid: int) -> str:
    with pytest.raises((NotMovable, Refused)) as caught:
        await engine.client.adopt(pid, "home")
    return caught.value.text


async def test_guard_rails(root: Path, ash: Engine, shell: Shell) -> None:
    pid = await shell.run(asking(root))
    assert "this engine" in await refusal(ash, os.getpid())
    sleeper = await asyncio.create_subprocess_exec("sleep", "1000")
    assert "works for this engine" in await refusal(ash, sleeper.pid)
    sleeper.kill()
    await sleeper.wait()
    await adopted(ash, pid, "home")
    (witness,) = procfs.children(pid)
    assert "belongs to omview" in await refusal(ash, witness)


async def test_a_dry_plan_touches_nothing(root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    plan = await ash.client.plan_process(pid)
    assert not [check for check in plan.checks if check.fatal]
    assert [target.ok for target in plan.targets if target.node != plan.source] == [True]
    assert not is_deputy(pid)
    shell.type("quit\n")
    await shell.ends_with("42")


def test_only_known_processors() -> None:
    assert set(ptrace.MACHINES) == {"x86_64", "aarch64"}
    registers = bytes(range(216))
    machine = ptrace.MACHINES["x86_64"]
    changed = machine.calling(registers, 0x1234, "execve", 1, 2, 3)
    assert [machine.get(changed, name) for name in ("pc", "number", "first", "second", "third")] == [
        0x1234,
        59,
        1,
        2,
        3,
    ]
    assert machine.get(changed, "sp") == machine.get(registers, "sp")


def test_the_block_of_an_exec_is_whole() -> None:
    data, path, argv, envp = seizure.block(0x1000, b"/bin/sh", [b"sh", b"-c"], [b"A=1"])
    assert data[path - 0x1000 :].startswith(b"/bin/sh\0")
    words = [int.from_bytes(data[at : at + 8], "little") for at in range(argv - 0x1000, len(data), 8)]
    assert [data[at - 0x1000 :].split(b"\0")[0] for at in words if at] == [b"sh", b"-c", b"A=1"]
    assert words[2] == words[-1] == 0
    assert envp == argv + 24


async def test_an_engine_adopts_in_its_own_container(ash, birch, shell, monkeypatch):
    monkeypatch.setattr("omcore.adoption.adoption_rules._contained", lambda path: True)
    await pair(ash, birch)
    pid = await shell.run("sh -c 'echo ready $$; exec sleep 600'")
    await adopted(ash, pid, "birch")
    assert is_deputy(pid)


async def test_standard_streams_that_close_on_exec_stay_open(root, ash, shell, monkeypatch):
    (root / "like_node.py").write_text(
        "import os\n"
        "for fd in 0, 1, 2: os.set_inheritable(fd, False)\n"
        "print('rea' + 'dy', os.getpid(), flush=True)\n"
        "print(input().upper(), *map(os.get_inheritable, (0, 1, 2)))\n"
    )
    pid = await shell.run(f"{sys.executable} like_node.py")
    with monkeypatch.context() as patch:
        patch.setattr(injected, "deputy", lambda: b"no program")
        with pytest.raises(CheckpointFailed, match="Exec format error"):
            await ash.client.adopt(pid, "home")
    await adopted(ash, pid, "home")
    shell.type("word\r")
    await shell.see("WORD False False False")
