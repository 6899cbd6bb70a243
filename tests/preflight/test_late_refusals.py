"""What preflight refuses is not lost silently if a job takes it just before its dump."""

import contextlib
import os

import pytest

from omcore.errors import MigrationError
from omcore.requests import Migrate
from omcore.types import replace
from tests.support import recoverykit as kit
from tests.support.engines.kit import pair, spec
from tests.support.freezekit import once_before_the_dump, waiting
from tests.support.pods.kit import CRIU

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.long,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.usefixtures("only_when_asked"),
]

SETUP = """
import select, socket
def udp():
    far, near = socket.socket(type=2), socket.socket(type=2)
    far.bind(('127.0.0.1', 0)), near.connect(far.getsockname())
    return near, far
def number_of_send():
    s.send(b'a', 0x4000000)  # MSG_ZEROCOPY
    return s.recvmsg(0, 99, socket.MSG_ERRQUEUE)[1][0][2][8]
def spaces():
    return {kind: os.readlink(f'/proc/self/ns/{kind}') for kind in os.listdir('/proc/self/ns')}
pipe = os.pipe(); signal.pthread_sigmask(0, [5])"""
RESET = (
    "s = socket.create_server(('127.0.0.1', 0)); c = socket.create_connection(s.getsockname()); s.close();"
    "select.select([c], [], [])",
    "c.getsockopt(1, socket.SO_ERROR) == 104",
)
SPACES = {"mnt": 17, "cgroup": 25, "uts": 26, "user": 28, "time": 7}  # bits of unshare()
# What the job does, and an expression that is true while it has the result.
TAKEN = {
    "udp_cork": (
        "s, r = udp(); s.setsockopt(17, 1, 1); s.send(b'a')",
        "(s.send(b'b'), s.setsockopt(17, 1, 0), r.recv(9))[2] == b'ab'",
    ),
    "numbered_sends": ("s, r = udp(); s.setsockopt(1, 60, 1); number_of_send()", "number_of_send() == 1"),
    "unix_queue": (
        "s = socket.socket(1); s.bind('s'); s.listen(); c = [socket.socket(1) for _ in range(5)];"
        "[one.connect('s') for one in c[::-1]]",
        "[one.send(b'%d' % n) for n, one in enumerate(c)] and b''.join(s.accept()[0].recv(1) for _ in c) == b'43210'",
    ),
    "unix_unread": (
        "a, b = socket.socketpair(); b.setsockopt(1, socket.SO_PASSCRED, 1); a.send(b'x')",
        "int.from_bytes(b.recvmsg(1, 99)[1][0][2][:4], sys.byteorder) == os.getpid()",
    ),
    "unix_reset": ("a, b = socket.socketpair(); a.send(b'x'); b.close()", "a.getsockopt(1, socket.SO_ERROR) == 104"),
    "tcp_reset": RESET,
    "tcp_reset in its own network": RESET,
    "netlink_groups": (
        "s = socket.socket(16, 3, 0); s.bind((0, 0)); s.setsockopt(270, 1, 33)",
        "any(s.getsockopt(270, 9, 8)[4:])",
    ),
    "packet_pipe": (
        "fcntl.fcntl(pipe[1], fcntl.F_SETFL, os.O_DIRECT); os.write(pipe[1], b'a'); os.write(pipe[1], b'b')",
        "os.read(pipe[0], 9) == b'a'",
    ),
    "pipe_end": ("f = os.open('pipe', os.O_RDONLY | os.O_NONBLOCK)", "not select.select([f], [], [], 0)[0]"),
    "trap_pending": ("os.kill(os.getpid(), 5)", "5 in signal.sigpending()"),
    "namespace pid": ("libc.unshare(1 << 29)", "(os.fork() or os._exit(os.getpid())) and os.wait()[1] == 1 << 8"),
    "namespace ipc": ("libc.unshare(1 << 27) or libc.msgget(71, 0o1600)", "libc.msgget(71, 0) >= 0"),
    "namespace net": ("libc.unshare(1 << 30)", "spaces()['net'] != os.readlink('/proc/1/ns/net')"),
    **{
        f"namespace {kind}": (f"libc.unshare(1 << {bit}); made = spaces()", "spaces() == made")
        for kind, bit in SPACES.items()
    },
}
OWN_NETWORK = ("numbered_sends", "tcp_reset in its own network")  # there the original's ports are not in the way


@pytest.mark.parametrize("thing", TAKEN)
async def test_it_is_carried_or_named_or_the_job_stays(ash, birch, work, monkeypatch, thing):
    await pair(ash, birch)
    if thing in OWN_NETWORK:
        monkeypatch.setattr(kit, "spec", lambda *words, on: replace(spec(*words), net="none", net_chosen=True))
    act, has_it = TAKEN[thing]
    if thing.startswith("namespace") and os.geteuid() != 0:
        act = f"libc.unshare(1 << 28); {act}"  # the others need a user namespace
    job, step = await waiting(ash, work, SETUP, f"exec({act!r}, globals())")
    once_before_the_dump(monkeypatch, step)
    os.mkfifo(work / "pipe")
    os.link(work / "pipe", work / "other name")
    named = ()
    with (work / "other name").open("r+b", buffering=0):
        with contextlib.suppress(MigrationError):
            named = (
                await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch", accept=("*",)), "you", tries=1)
            ).loss_codes
        assert thing in named or await job.do(has_it) == "True"
