"""A program takes along the terminals and connections that it has made, and its own terminal wherever that is open."""

import asyncio
import os

import pytest

from omcore.adoption import image
from omcore.errors import CheckpointFailed, NotMovable
from omcore.host import injected
from tests.support.adoptkit import CAN_ADOPT
from tests.support.startkit import Row, go, judge, keys, play, play_plainly, prompt, see
from tests.support.tiers import long_except

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

UNREAD = """
import os, select, sim, sys
spare = [os.openpty() for _ in range(int(sys.argv[1]))]
master, slave = os.openpty()
for pair in spare:
    os.close(pair[0]), os.close(pair[1])
name = os.ttyname(slave)
os.write(slave, b"shown\\n"), os.write(master, b"line\\nhalf")
select.select([slave], [], [])
sim.pause()
os.write(master, b" done\\n")
print(os.read(slave, 99), os.read(slave, 99), os.ttyname(slave) == name)
shown = b""
while not shown.endswith(b"done\\r\\n"):
    shown += os.read(master, 99)
print(shown)
"""
ASIDE = """
import os, sim
saved, null = [os.dup(fd) for fd in range(3)], os.open(os.devnull, os.O_RDWR)
for fd in range(3):
    os.dup2(null, fd)
sim.pause()
for fd in range(3):
    os.dup2(saved[fd], fd)
print("hello", input("name? "), *os.get_terminal_size())
"""
FLIPPING = """
import os, pathlib
saved, null = [os.dup(fd) for fd in range(3)], os.open(os.devnull, os.O_RDWR)
pathlib.Path("new").write_text(str(os.getpid())), os.rename("new", "pid")
while not os.path.exists("go"):
    for sources in ([null] * 3, saved):
        for fd in range(3):
            os.dup2(sources[fd], fd)
        os.sched_yield()
print("hello", input("name? "), *os.get_terminal_size())
"""
REOPENED = """
import os, sim
for fd, flags in enumerate((os.O_RDONLY, os.O_WRONLY, os.O_WRONLY)):
    os.dup2(os.open("/dev/tty", flags), fd)
sim.pause()
print("hello", input("name? "), *os.get_terminal_size())
"""
PAGER = """
import sim, sys
keys, screen = open("/dev/tty"), open("/dev/tty", "w")
sim.pause()
print("name? ", end="", file=screen, flush=True)
print("hello", keys.readline().strip(), sys.stdin.read())
"""
CONNECTED = """
import select, sim, socket
door = socket.create_server(("127.0.0.1", 0))
lines = [socket.create_connection(door.getsockname()) for _ in range(2)]
lines += [door.accept()[0] for _ in range(2)]
lines[0].sendall(b"there"), lines[2].sendall(b"back"), lines[1].sendall(b"last"), lines[1].shutdown(socket.SHUT_WR)
names = [(one.getsockname(), one.getpeername()) for one in lines]
watch = select.epoll()
watch.register(lines[2], select.EPOLLIN)
sim.pause()
print(names == [(one.getsockname(), one.getpeername()) for one in lines], [event for _, event in watch.poll(9)])
print(lines[2].recv(9), lines[0].recv(9), lines[3].recv(9), lines[3].recv(9))
lines[0].sendall(b"more"), socket.create_connection(door.getsockname()).sendall(b"new")
print(lines[2].recv(9), door.accept()[0].recv(9))
"""
LENDING = """
import os, sim
master, slave = os.openpty()
open("terminal", "w").write(os.ttyname(slave))
sim.pause()
print("ended")
"""
FILES = {"unread.py": UNREAD, "aside.py": ASIDE, "flipping.py": FLIPPING, "reopened.py": REOPENED, "pager.py": PAGER}
FILES |= {"connected.py": CONNECTED, "lending.py": LENDING}
ANSWER = (go, see(r"name\? "), keys("ada\n"), prompt)
ALL_READ = r"b'line.n' b'half done.n' True\nb'shown.r.nline.r.nhalf done.r.n'"

ROWS = {
    row.name: row
    for row in (
        Row("unread", "python3 unread.py 0", ALL_READ, files=FILES),
        Row("high-number", "python3 unread.py 70", ALL_READ, files=FILES),
        Row("script", "script -qec 'python3 aside.py' /dev/null", "hello ada 250 24", after=ANSWER, named="script",
            files=FILES, needs=("script",)),
        Row("aside", "python3 aside.py", "hello ada 250 24", after=ANSWER, files=FILES),
        Row("flipping", "python3 flipping.py", "hello ada 250 24", after=ANSWER, files=FILES),
        Row("reopened", "python3 reopened.py", "hello ada 250 24", after=ANSWER, files=FILES),
        Row("pager", "echo text | python3 pager.py 2> >(cat) | cat", "hello ada text", after=ANSWER, files=FILES),
    )
}  # fmt: skip
INSIDE = Row(
    "connected",
    "python3 connected.py",
    r"True \[1\]\nb'there' b'back' b'last' b''\nb'more' b'new'",
    files=FILES,
    stays=True,
    accept=("port",),
)


@pytest.mark.parametrize("name", long_except([*ROWS], "unread", "aside"))
async def test_it_is_as_without_the_move(name, work, ash, birch):
    await judge(ROWS[name], work, ash, birch)


async def test_connections_inside_keep_their_ports_and_unread_bytes(work, ash, birch):
    await judge(INSIDE, work, ash, birch)


@pytest.mark.long
@pytest.mark.parametrize("row", [ROWS["unread"], INSIDE], ids=str)
@pytest.mark.parametrize("failing", ["criu", "deputy"])
async def test_a_failed_adoption_leaves_the_unread_bytes(row, failing, work, ash, monkeypatch):
    async def fail(run):
        with pytest.raises(CheckpointFailed):
            await ash.client.adopt(run.pid, "home", accept=row.accept)

    def with_unwritable_image(criu, surroundings, images, real=image.dump_argv, **named):
        (images / f"fs-{surroundings.pid}.img").mkdir()  # CRIU writes this after it has looked at the descriptors
        return real(criu, surroundings, images, **named)

    if failing == "criu":
        monkeypatch.setattr(image, "dump_argv", with_unwritable_image)
    else:
        monkeypatch.setattr(injected, "deputy", lambda: b"no program")
    assert await play(row, work / "moved", fail) == await play_plainly(row, work)


async def test_a_terminal_that_an_outsider_has_open_is_refused_also_in_a_dry_run(work, ash):
    async def refused(run):
        terminal = os.open((run.place / "terminal").read_text(), os.O_RDWR | os.O_NOCTTY)
        outsider = await asyncio.create_subprocess_exec("sleep", "1000", stdin=terminal)
        os.close(terminal)
        try:
            (foreseen,) = (one for one in (await ash.client.plan_process(run.pid)).checks if one.fatal)
            with pytest.raises(NotMovable, match=f"which sleep {outsider.pid} has open too") as caught:
                await ash.client.adopt(run.pid, "home")
        finally:
            outsider.kill()
            await outsider.wait()
        assert foreseen.text in caught.value.text

    row = Row("lending", "python3 lending.py", "ended", files=FILES)
    assert await play(row, work / "moved", refused) == await play_plainly(row, work)
