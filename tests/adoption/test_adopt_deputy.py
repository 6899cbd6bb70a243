"""What the deputy of an adopted program carries: keys, further pipes and signals, also across moves and restarts."""

import contextlib
import hashlib
import os
import signal
import sys
import zipfile

import pytest

from omcore.client import connect
from omcore.engine.node.node import Node
from omcore.errors import OmError
from omcore.host.linux import procfs
from omcore.protocol import requests
from omcore.types import JobState
from tests.support.adoptkit import CAN_ADOPT, adopted, asking
from tests.support.engines.kit import pair, seen
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT]

READY = "import os, sys, time\ndef ready(): print('rea' + 'dy', os.getpid(), file=sys.stderr, flush=True)\n"
COPIER = """
source, sink = open(sys.argv[1], "rb", 0), open(sys.argv[2], "wb")
sink.write(source.read(1000))
ready()
while data := source.read(70_000):
    sink.write(data)
    os.path.exists("go") or time.sleep(0.2)
"""
TAKER = """
ready()
while not os.path.exists("go"):
    time.sleep(0.05)
print("took", os.read(int(sys.argv[1]), 4).split())
"""
TIMER = """
import signal
rings = []
signal.signal(signal.SIGALRM, lambda *_: rings.append(time.monotonic()))
signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)
ready()
input()
signal.setitimer(signal.ITIMER_REAL, 0)
time.sleep(0.1)
rings.clear()
time.sleep(1)
print("rings", len(rings))
"""
POLLER = """
import select, termios, tty
saved = termios.tcgetattr(0)
ready()
while not os.path.exists("go"):
    time.sleep(0.05)
tty.setraw(0)
print("raw", end=".", flush=True)
while not select.select([0], [], [], 0)[0]:
    time.sleep(0.05)
key = os.read(0, 1)
termios.tcsetattr(0, termios.TCSANOW, saved)
print("key", key)
"""


def program(root, code):
    (root / "program.py").write_text(READY + code)
    return f"{sys.executable} program.py"


async def test_further_pipes_lose_nothing_across_moves(root, ash, birch, shell):
    await pair(ash, birch)
    (root / "data").write_bytes(data := os.urandom(20 << 20))
    pid = await shell.run(f"{program(root, COPIER)} <(cat data) >(sha256sum)")
    await adopted(ash, pid, "birch")
    (job,) = ash.node.jobs.homes
    assert (await ash.client.migrate(job, "home")).ok
    await ash.client.close()
    await ash.node.close()
    ash.node = Node(ash.places, ash.config, "user")
    await ash.node.start()
    ash.client = await connect(ash.places.socket)
    (root / "go").touch()
    await shell.see(hashlib.sha256(data).hexdigest(), 60)


@pytest.mark.long
@pytest.mark.parametrize("fd", [0, 5])
async def test_it_takes_from_a_shared_pipe_only_what_it_reads(fd, root, ash, shell):
    redirection = f"{fd}<&0 </dev/null" if fd else ""
    pid = await shell.run(f"seq 4 | {{ {program(root, TAKER)} {fd}; echo rest $(cat <&{fd}).; }} {redirection}")
    await adopted(ash, pid, "home")
    (root / "go").touch()
    await shell.see(r"took \[b'1', b'2'\]\s+rest 3 4\.")


@pytest.mark.long
async def test_a_reader_that_leaves_breaks_a_further_pipe(root, ash, shell):
    pid = await shell.run(f"{program(root, COPIER)} /dev/zero >(until [ -e go ]; do head -c1000; done >/dev/null)")
    await adopted(ash, pid, "home")
    (root / "go").touch()
    await shell.see("BrokenPipeError")


@pytest.mark.long
async def test_the_deputy_does_not_pass_on_the_programs_old_timer(root, ash, shell):
    await adopted(ash, await shell.run(program(root, TIMER)), "home")
    shell.type("\n")
    await shell.see(r"rings 0\s")


async def test_single_keys_reach_a_program_that_never_waits_for_them(root, ash, shell):
    pid = await shell.run(f"stty -g >mode; {program(root, POLLER)}; stty -g | cmp - mode && echo sa''me")
    await adopted(ash, pid, "home")
    (root / "go").touch()
    await shell.see(r"raw\.")
    await until(shell.is_raw)  # the mode and the output reach the deputy by separate ways
    shell.type("\x03")
    await shell.see(r"key b'\\x03'\s+same")


@pytest.mark.long
async def test_lines_and_their_end_arrive_as_typed(root, ash, shell):
    pid = await shell.run("sh -c 'echo ready $$; read a; read b; echo \"<$a|$b>\"; od -c'")
    await adopted(ash, pid, "home")
    shell.type("one\ntwx\x7fo\na\x16\x03b\x04\x04")
    screen = await shell.see(r"a +003 +b\s+0000003")
    assert (screen.count("one"), "<one|two>" in screen, "\r\r" in screen) == (2, True, False)


@pytest.mark.long
async def test_attach_types_beside_the_deputy(root, ash, shell):
    pid = await shell.run(asking(root))
    await adopted(ash, pid, "home")
    (job,) = ash.node.jobs.homes.values()
    await seen(ash, lambda: job.terminal.next_typed >= 0)
    stream = ash.client.attach(requests.Attach(job.id, (-1, -1, -1), 0, 0))
    attached = await anext(aiter(stream))
    stream.send(requests.Input(attached.typed, b"fax\x7fr\r"))
    await shell.see(rf"got far {pid}")
    shell.type("near\n")
    await shell.see(rf"got near {pid}")
    stream.cancel()


@pytest.mark.long
async def test_a_stopped_program_stays_stopped_until_fg(root, ash, birch, shell):
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    shell.type("\x1a")
    await shell.see(r"Stopped[^$]*\$ ")
    await adopted(ash, pid, "birch")
    (job,) = ash.node.jobs.homes.values()
    await seen(ash, lambda: job.state() is JobState.STOPPED)
    assert (procfs.state(pid), procfs.stat(pid).name) == ("T", os.path.basename(sys.executable))
    shell.type("fg\n")
    await seen(ash, lambda: job.state() is JobState.RUNNING)
    for word in ("one", "two"):
        shell.type(f"{word}\n")
        await shell.see(rf"got {word} {pid}")
        ash.node.jobs.deputies.tick()
    shell.type("quit\n")
    await shell.ends_with("42")


@pytest.mark.long
@pytest.mark.parametrize("whole_group", [False, True])
async def test_sigstop_reaches_whom_it_was_sent_to(whole_group, root, ash, shell):
    pid = await shell.run("sh -c 'sleep 600 & echo ready $$; wait'")
    await adopted(ash, pid, "home")
    (copy,) = ash.node.jobs.copies.values()
    (child,) = procfs.children(copy.root_pid())
    os.kill(-pid if whole_group else pid, signal.SIGSTOP)
    await until(lambda: procfs.state(copy.root_pid()) == "T")
    await until(lambda: procfs.state(child) == ("T" if whole_group else "S"))
    os.killpg(pid, signal.SIGKILL)


ZIPPER = """
import zipfile
with zipfile.ZipFile(sys.stdout.buffer, "w") as archive:
    count = 0
    while count < 50 or not os.path.exists("go"):
        archive.writestr(str(count), str(count) * 999)
        count += 1
        count == 3 and ready()
        time.sleep(0.002)
os.fsync(1)
os.write(1, b"????")
os.pwrite(1, b"end.", os.lseek(1, 0, os.SEEK_CUR) - 4)
"""


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="only x86-64 traps calls")
async def test_it_seeks_in_a_shared_output_file_while_it_moves(root, ash, birch, shell):
    await pair(ash, birch)
    pid = await shell.run(f"timeout 1h {program(root, ZIPPER)} >out.zip")
    for _ in range(20):
        with contextlib.suppress(OmError):  # it may be in the middle of the file just then
            await adopted(ash, pid, "birch")
            break
    (job,) = ash.node.jobs.homes
    for node in ("home", "birch", "home"):
        assert (await ash.client.migrate(job, node)).ok
    (root / "go").touch()
    await shell.ends_with("0")
    with zipfile.ZipFile(root / "out.zip") as archive:
        assert all(archive.read(one) == one.filename.encode() * 999 for one in archive.infolist())
        assert [one.filename for one in archive.infolist()] == [str(n) for n in range(len(archive.infolist()))]
        assert not any(one.flag_bits & 8 for one in archive.infolist())  # as for a stream
    assert (root / "out.zip").read_bytes().endswith(b"end.")
