"""TCP connections of jobs over dumps and restores: closed, kept, taken back."""

from __future__ import annotations

import socket

import pytest

from omcore.errors import CheckpointFailed
from tests.support.pods.kit import CRIU, PYTHON, home
from tests.support.pods.tcp import ASK_OUTSIDE, TALK_TO_ITSELF

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


FULL_PIPES = """
import hashlib, socket, sys, os
listener = socket.create_server(("127.0.0.1", 0))
sent, size = b"", int(sys.argv[1])
if os.fork() == 0:
    near = socket.create_connection(listener.getsockname())
    if os.getuid():  # the restore is held to net.core.wmem_max
        near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32768)
    digest = hashlib.sha256()
    for number in range(size):
        piece = number.to_bytes(4, "big") * 16384
        digest.update(piece)
        near.sendall(piece)
    os.write(1, b"sent " + digest.hexdigest().encode() + b"\\n")
    os._exit(0)
far, _ = listener.accept()
print("up", flush=True)
sys.stdin.readline()
digest = hashlib.sha256()
while data := far.recv(1 << 20):
    digest.update(data)
os.wait()
print("got", digest.hexdigest(), flush=True)
"""


async def test_an_outside_connection_is_closed_where_that_was_asked_for() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with home() as here:
            job = await here.start([PYTHON, "-c", ASK_OUTSIDE, str(server.getsockname()[1])])
            peer, _ = server.accept()
            with peer:
                job.type(b"one\n")
                assert peer.recv(100) == b"one\n"
                peer.sendall(b"first\n")
                await job.sink.until(lambda: job.sink.out() == b"first\n")
                with pytest.raises(CheckpointFailed, match="open TCP connection"):
                    await job.pod.dump(here.images(), 20)
                job.type(b"two\n")
                assert peer.recv(100) == b"two\n"
                peer.sendall(b"second\n")
                await job.sink.until(lambda: job.sink.out().endswith(b"second\n"))

                await job.hop("close")
                assert peer.recv(100) == b""
                job.type(b"three\n")
                job.eof()
                assert await job.sink.status() == 0
            assert job.sink.out() == b"first\nsecond\nConnectionResetError\n"


DOWNLOAD = """
import socket, sys
family = socket.AF_INET6 if sys.argv[2] == "6" else socket.AF_INET
unused, connection = socket.socket(family), socket.socket(family)
connection.connect(("::ffff:127.0.0.1" if sys.argv[2] == "6" else "127.0.0.1", int(sys.argv[1])))
print(connection.recv(100).decode(), flush=True)
input()
try:
    while data := connection.recv(100):
        print(data.decode(), flush=True)
except OSError as error:
    print(type(error).__name__, unused.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
"""


@pytest.mark.parametrize("family", ["4", pytest.param("6", marks=pytest.mark.long)])
async def test_a_closed_connection_does_not_look_like_the_end_of_its_data(family: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with home() as here:
            job = await here.start([PYTHON, "-c", DOWNLOAD, str(server.getsockname()[1]), family])
            with server.accept()[0] as peer:
                peer.sendall(b"half")
                await job.sink.until(lambda: job.sink.out() == b"half\n")
                await job.hop("close")
                await job.hop()  # the reset is still unread
                job.type(b"\n")
                await job.sink.status()
            assert job.sink.out() == b"half\nConnectionResetError 0\n"


async def test_a_closed_connection_keeps_its_data_if_all_of_it_has_arrived() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with home() as here:
            job = await here.start([PYTHON, "-c", DOWNLOAD, str(server.getsockname()[1]), "4"])
            with server.accept()[0] as peer:
                peer.sendall(b"half")
                await job.sink.until(lambda: job.sink.out() == b"half\n")
                peer.sendall(b"rest")
            await job.hop("close")
            job.type(b"\n")
            assert await job.sink.status() == 0
            assert job.sink.out() == b"half\nrest\n"


async def test_a_dump_with_closing_that_is_undone_leaves_the_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with home() as here:
            job = await here.start([PYTHON, "-c", ASK_OUTSIDE, str(server.getsockname()[1])])
            peer, _ = server.accept()
            with peer:
                await job.pod.dump(here.images(), 20, "close")
                peer.sendall(b"answer\n")
                await job.pod.undo()
                job.type(b"question\n")
                assert peer.recv(100) == b"question\n"
                job.eof()
                assert await job.sink.status() == 0
            assert job.sink.out() == b"answer\n"


async def test_connections_inside_a_network_of_its_own_go_along() -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", TALK_TO_ITSELF])
        await job.sink.more("out", len("up\n"))
        for number in range(6):
            job.type(b"say %d\n" % number)
            await job.sink.more("out", len("0 SAY 0\n"))
            assert job.sink.out().endswith(b"%d SAY %d\n" % (number, number))
            await job.hop("keep")
        job.eof()
        assert await job.sink.status() == 0


async def test_a_kept_connection_speaks_again_when_the_dump_is_undone() -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", TALK_TO_ITSELF])
        await job.sink.more("out", len("up\n"))
        for number in range(3):
            await job.pod.dump(here.images(), 20, "keep")
            await job.pod.undo()
            job.type(b"say\n")
            await job.sink.more("out", len("0 SAY\n"))
            assert job.sink.out().endswith(b"%d SAY\n" % number)
        await job.hop("keep")
        job.eof()
        assert await job.sink.status() == 0


@pytest.mark.parametrize("undo", [False, True])
async def test_full_buffers_of_a_kept_connection_lose_nothing(undo: bool) -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", FULL_PIPES, "400"])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        for _ in range(2):
            if undo:
                await job.pod.dump(here.images(), 20, "keep")
                await job.pod.undo()
            else:
                await job.hop("keep")
        job.type(b"go\n")
        assert await job.sink.status() == 0
        words = job.sink.out().split()
        assert words[1:4:2] == [b"sent", b"got"], words
        assert words[2] == words[4]


TRICKLE = """
import os, socket, sys, threading
MAX_PACING_RATE, DATA = 47, os.urandom(3 << 20)
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
listener = socket.create_server((sys.argv[1], 0), family=family)
listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1000)
ends = socket.create_connection(listener.getsockname()[:2]), listener.accept()[0]
child = os.fork()
end = ends[child == 0]
ends[child != 0].close()
end.setsockopt(socket.SOL_SOCKET, MAX_PACING_RATE, 200_000)
def hurry():
    sys.stdin.read()
    end.setsockopt(socket.SOL_SOCKET, MAX_PACING_RATE, -1)
threading.Thread(target=hurry).start()
threading.Thread(target=end.sendall, args=(DATA,)).start()
incoming = end.makefile("rb")
first = incoming.read(40_000)
os.write(1, b"up\\n")
os.write(1, b"whole\\n" if first + incoming.read(len(DATA) - len(first)) == DATA else b"damaged\\n")
if child:
    os.wait()
"""
"""Two processes whose kernel goes on sending both ways while they stand."""


@pytest.mark.parametrize(
    ("address", "own_net", "undo"),
    [("127.0.0.1", True, False), ("::1", True, False), ("127.0.0.1", True, True), ("127.0.0.1", False, False)],
)
async def test_bytes_that_flow_inside_the_job_while_it_stands_all_arrive(
    address: str, own_net: bool, undo: bool
) -> None:
    async with home(own_net) as here:
        job = await here.start([PYTHON, "-c", TRICKLE, address])
        if not own_net and job.pod.state.userns:
            pytest.skip("only root saves connections of the node's network")
        await job.sink.until(lambda: job.sink.out() == b"up\nup\n")
        images, other = here.images(), await here.pod(job.sink)
        await job.pod.dump(images, 20, "keep")
        if undo:
            await job.pod.undo()
        else:
            await job.pod.retire()  # on one network its ports would be taken
            await other.restore(images, 20)
            await job.go_on(other)
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\nup\nwhole\nwhole\n"


UNSTOPPABLE = """
import os, socket, sys
MAX_PACING_RATE = 47
listener = socket.create_server(("127.0.0.1", 0))
near, far = socket.create_connection(listener.getsockname()), listener.accept()[0]
for end in near, far:
    end.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 255)
near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
near.setsockopt(socket.SOL_SOCKET, MAX_PACING_RATE, 2000)
data = os.urandom(20_000)
for start in range(0, len(data), 10):
    near.send(data[start : start + 10], socket.MSG_EOR)
print("up", flush=True)
sys.stdin.read()
near.setsockopt(socket.SOL_SOCKET, MAX_PACING_RATE, -1)
print("whole" if far.makefile("rb").read(len(data)) == data else "damaged")
"""
"""The kernel sends a packet every 5 ms for 10 s.  Without MSG_EOR it sends bursts, and a dump fits between two."""


async def test_a_job_whose_ends_cannot_be_kept_in_step_stays_and_loses_nothing() -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", UNSTOPPABLE])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        with pytest.raises(CheckpointFailed, match="data flowed"):
            await job.pod.dump(here.images(), 20, "keep")
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\nwhole\n"


ON_LOOPBACK = """
import fcntl, os, select, socket, sys
def state(sock):
    options = [sock.getsockopt(*one, 8) for one in ((1, 2), (1, 9), (1, 13), (1, 15), (6, 1), (0, 21))]
    return sock.getsockname(), options, fcntl.fcntl(sock, fcntl.F_GETFL)
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
listener = socket.create_server((sys.argv[1], 0), family=family, dualstack_ipv6=sys.argv[1] == "::")
def pair():
    return socket.create_connection((sys.argv[2], listener.getsockname()[1])), listener.accept()[0]
pairs, data, watch = [pair() for _ in range(5)], os.urandom(50_000), select.epoll()
for near, far in pairs:
    near.setsockopt(6, socket.TCP_NODELAY, 1)
    watch.register(far, select.EPOLLIN | select.EPOLLRDHUP)
everything = [listener, *sum(pairs, ())]
while True:
    for number, (near, far) in enumerate(pairs[1:]):
        near.sendall(data[number:]); far.sendall(b"%d" % number)
    before = list(map(state, everything))
    print("up", flush=True)
    if not sys.stdin.readline():
        break
    assert before == (after := list(map(state, everything))), [x for x in zip(before, after) if x[0] != x[1]][0]
    assert sorted(watch.poll(0)) == [(far.fileno(), select.EPOLLIN) for _, far in pairs[1:]]
    for number, (near, far) in enumerate(pairs[1:]):
        assert far.recv(len(data) - number, socket.MSG_WAITALL) == data[number:] and near.recv(9) == b"%d" % number
        assert near.getpeername()[1] == far.getsockname()[1]
    assert not select.select(everything, [], [], 0)[0]
    for end in pair():
        end.close()
"""


@pytest.mark.parametrize(("listens", "calls"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("::", "127.0.0.1")])
async def test_the_pod_opens_connections_on_loopback_again(listens: str, calls: str) -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", ON_LOOPBACK, listens, calls])
        for number in range(1, 4):
            await job.sink.more("out", len("up\n"))
            if number == 2:
                await job.pod.dump(here.images(), 20, "inner")
                await job.pod.undo()
            else:
                await job.hop("inner")
            job.type(b"go\n")
        job.eof()
        assert await job.sink.status() == 0


async def test_a_connection_that_the_pod_cannot_open_again_keeps_the_job_here() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with home() as here:
            job = await here.start([PYTHON, "-c", ASK_OUTSIDE, str(server.getsockname()[1])])
            with server.accept()[0] as peer:
                with pytest.raises(CheckpointFailed, match="leads out of the job"):
                    await job.pod.dump(here.images(), 20, "inner")
                job.type(b"question\n")
                assert peer.recv(100) == b"question\n"
