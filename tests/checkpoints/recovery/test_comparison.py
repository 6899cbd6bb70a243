"""A checkpoint leaves the job as it was, and a restarted copy is compared with what was saved."""

from __future__ import annotations

import socket

import pytest

from omcore.checkpoints.recovery.restoring import Restorer
from omcore.errors import CheckpointFailed
from tests.checkpoints.recovery.kit import power_failure
from tests.support.python_builds import WITH_CALLS
from tests.support.recoverykit import Job
from tests.support.scenes import proof

pytestmark = [pytest.mark.slow, pytest.mark.criu]

HOLDER = (
    WITH_CALLS
    + """
import ctypes, fcntl, hashlib, mmap, select, signal, socket, threading
shared, nameless = mmap.mmap(-1, 8192), os.memfd_create("nameless")
os.write(nameless, b"0123" * 4096)
part, locked = mmap.mmap(nameless, 4096, offset=4096), open("locked", "w")
fcntl.lockf(locked, fcntl.LOCK_EX)
os.mkfifo("pipe")
named, pair, poll = os.open("pipe", os.O_RDWR), socket.socketpair(), select.epoll()
os.write(named, b"unread"), pair[0].send(b"unread"), poll.register(pair[1], select.EPOLLIN | select.EPOLLONESHOT)
poll.poll()
door = socket.socket(socket.AF_UNIX)
door.bind("door"), door.listen()
outside = socket.create_connection(("127.0.0.1", %d))
outside.setsockopt(6, socket.TCP_NODELAY, 1), outside.setsockopt(1, socket.SO_KEEPALIVE, 1)
signal.pthread_sigmask(signal.SIG_BLOCK, [10]), signal.raise_signal(10)
threading.Thread(target=threading.Event().wait, daemon=True).start()
def lines(name, *starts):
    return [line for line in open("/proc/self/" + name) if line.startswith(starts or "")]
def state():
    head, size = ctypes.c_void_p(), ctypes.c_size_t()
    ctypes.CDLL(None).syscall({"x86_64": 274}.get(os.uname().machine, 100), 0, ctypes.byref(head), ctypes.byref(size))
    return (
        [line for line in lines("maps") if "/" in line],
        [(os.readlink(f"/proc/self/fd/{fd}"), lines(f"fdinfo/{fd}")) for fd in range(outside.fileno() + 1)],
        lines("status", "SigP", "SigB", "SigI", "SigC", "Shd", "Threads", "Tracer"),
        ctypes.string_at(head, size.value),
        hashlib.sha256(shared[:] + part[:]).hexdigest(),
    )
"""
)


async def test_a_job_that_holds_many_things_is_left_as_it_was_and_restarts(ash, work):
    with socket.create_server(("127.0.0.1", 0)) as server:
        job = await Job.start(ash, work, HOLDER % server.getsockname()[1], restart="ask")
        before = await job.do("state()")
        await job.checkpoint()
        assert await job.do("state()") == before
        await job.do("os.unlink('door')")
        await power_failure(job)
        await job.restore()
    assert await job.do("os.read(named, 99), pair[1].recv(99), poll.poll(0)") == "(b'unread', b'unread', [])"
    assert await job.do("socket.socket(socket.AF_UNIX).connect_ex('door')") == "0"


async def test_a_copy_that_differs_runs_only_on_a_word(ash, work, monkeypatch):
    job = await Job.start(ash, work, restart="ask")
    await job.checkpoint()
    await power_failure(job)
    unpack = Restorer._unpack

    async def spoil(restorer, session):
        await unpack(restorer, session)
        proof.change_umask(session.images)

    monkeypatch.setattr(Restorer, "_unpack", spoil)
    with pytest.raises(CheckpointFailed, match="would not be the same: .*umask") as raised:
        await job.restore()
    assert raised.value.hint.endswith(": omview restore sim --at 1 --as-is")
    await job.lost()
    (listed,) = await ash.client.checkpoints()
    assert (listed.goes_on, raised.value.hint in listed.why_not) == ((), True)
    assert "check its results" in (await job.restore(as_is=True)).text
