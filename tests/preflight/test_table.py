"""What preflight's table calls carried is there after real moves, and its unknowns and losses stop the right moves."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial

import pytest

from omcore.adoption.inspection import stand
from omcore.errors import NotMovable
from omcore.host.linux.proc import tree
from omcore.preflight import table
from omcore.preflight.inventory import inventory
from omcore.preflight.preflight import examine, judge
from omcore.preflight.steps import Look
from omcore.protocol import messages
from omcore.types import Movable
from tests.support.engines.kit import attached, pair, spec
from tests.support.pods.kit import CRIU, home
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import holdings
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize("who", ["this user", pytest.param("an ordinary user", marks=AS_USER)])
async def test_what_the_table_lets_move_is_there_after_moves(who):
    if who == "this user":
        await holdings.held()
    else:
        run_as_user("holdings", "held")


HALF_CLOSED = """
import socket, sys
server = socket.create_server(("127.0.0.1", 0))
near, (far, _) = socket.create_connection(server.getsockname()), server.accept()
near.send(b"last")
near.shutdown(socket.SHUT_WR)
while far.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) != bytes([8]):
    pass
print("up", flush=True)
input()
far.send(b"answer")
print(far.recv(9), far.recv(9), near.recv(9))
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="a network of its own")
async def test_half_closed_connections_go_along_in_a_network_of_its_own():
    async with home(own_net=True) as here:
        job = await here.start([sys.executable, "-c", HALF_CLOSED])
        await job.sink.more("out", 3)
        found = examine(job.pod.root_pid)
        assert "tcp close_wait" in inventory(found)
        assert not any(check.fatal for check in judge(found)[1])
        await job.hop("keep")
        job.type(b"\n")
        assert (await job.sink.status(), job.sink.out()) == (0, b"up\nb'last' b'' b'answer'\n")


def holder(place, code):
    """The words of a program that runs `code` when a file appears in `place`, and then makes the file "done"."""
    wait = f"import os, signal, socket, time\nos.chdir({str(place)!r})\nwhile not os.listdir(): time.sleep(0.02)"
    return sys.executable, "-c", f"{wait}\nheld = {code}\nopen('done', 'w').close()\nsignal.pause()"


@pytest.mark.parametrize("alone", [False, True], ids=["job", "part"])
async def test_an_unknown_stops_each_move_but_the_one_that_a_person_allows(ash, birch, tmp_path, monkeypatch, alone):
    monkeypatch.delitem(table._BY_KEY, "fd eventfd")  # as if it were of next year's kernel
    await pair(ash, birch)
    (tmp_path / "now").touch()
    job = await attached(
        ash.client.run(spec("sh", "-c", '"$@"; :', "sh", *holder(tmp_path, "os.eventfd(0)"), detach=True))
    )
    await until((tmp_path / "done").exists)
    child = tree(ash.node.jobs.jobs.copies[job].root_pid())[1]
    move = partial(ash.client.move_part, job, child) if alone else partial(ash.client.migrate, job)
    with pytest.raises(NotMovable, match="a descriptor of the kind eventfd, and omview does not know"):
        await move("birch")
    assert (await move("birch", allow_unknown=True)).ok
    if not alone:
        with pytest.raises(NotMovable, match="does not know"):
            await move("home")


async def test_balancing_leaves_a_job_that_would_lose_something(ash, birch, tmp_path):
    await pair(ash, birch)
    unread_reset = "socket.socketpair(); held[0].send(b'x'); held[1].close()"
    job = await attached(ash.client.run(spec(*holder(tmp_path, unread_reset), detach=True)))
    await ash.until(lambda view: any(one.id == job and one.movable is Movable.YES for one in view.jobs))
    (tmp_path / "now").touch()  # the balancer's last look is out of date from here on
    await until((tmp_path / "done").exists)
    with pytest.raises(NotMovable, match="reset"):
        await ash.node.balancer._move_from_here(ash.node.me, messages.AskMove(job, "birch"))
    await until(lambda: any("reset" in one.pinned for one in ash.node.balancer._candidates(ash.node.context.now())))
    assert (await ash.client.migrate(job, "birch")).ok


def test_a_pager_cannot_leave_its_pipeline():
    code = "import os, signal; os.open(os.ttyname(1), os.O_RDWR); os.open('/dev/tty', 0); print(); signal.pause()"
    master, slave = os.openpty()
    words = [sys.executable, "-uc", code]
    for stdin, refused in ((subprocess.PIPE, True), (slave, False)):
        with subprocess.Popen(words, stdin=stdin, stdout=slave, start_new_session=True) as pager:
            try:
                os.read(master, 9)
                seen = stand(Look(pager.pid, "refuse", (0, 0, 0), "/dev/shm", (4, 2), None, part=True)).seen
                assert ("tty_keys" in {check.code for check in seen.checks}) == refused
            finally:
                pager.kill()
    os.close(master)
    os.close(slave)


@pytest.mark.parametrize("code", ["socket.socketpair()", "os.eventfd(0)", "select.epoll()"])
@pytest.mark.parametrize("inherited", [True, False])
def test_a_child_cannot_leave_with_what_its_parent_has_open_too(code, inherited):
    own = "" if inherited else f"os.closerange(3, 9); own = {code};"
    program = f"import os, select, signal, socket; held = {code}; pid = os.fork()\n"
    program += f"if not pid: {own} print(os.getpid())\nsignal.pause()"
    with subprocess.Popen([sys.executable, "-uc", program], stdin=-3, stdout=-1, stderr=-3) as parent:
        child = int(parent.stdout.readline())
        try:
            seen = stand(Look(child, "refuse", (0, 0, 0), "/dev/shm", (4, 2), None)).seen
        finally:
            os.kill(child, 9)
            parent.kill()
    assert ("shared_object" in {check.code for check in seen.checks}) == inherited
