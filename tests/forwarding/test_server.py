"""A worker's server in a thread, between its shim, its kernel and its deputy."""

import errno
import fcntl
import os
import select
import socket
import stat
import struct

import pytest

from omcore.forwarding import commands, fuse, recall, semaphores
from omcore.forwarding.forwarder import Forwarder
from omcore.forwarding.fuse_files import LOCK_DIRECTORY
from omcore.forwarding.fuse_nodes import NO_HANDLE, STAT
from omcore.forwarding.memory import direct_reads
from omcore.forwarding.restarts import Restarts
from omcore.forwarding.server import Server
from omcore.forwarding.worker_state import FileStat, OpenFile, SharedMemory, WorkerState
from omcore.protocol import frames
from tests.forwarding.bench import PATIENCE_S, Bench, calls_in, reply, request, stat_of, waiting

KEPT = 16
NOTHING = 0, b""


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


class Worker:
    """It has one file of its job open, which is the deputy's descriptor `KEPT`.  Its server begins paused."""

    def __init__(self, bench, mode=stat.S_IFREG, paging=()):
        self.bench, self.pid = bench, bench.child()
        (device, self.kernel), (orders, self.orders) = bench.pair(), bench.pair(socket.SOCK_STREAM)
        self.orders.setblocking(True)
        files = [OpenFile(KEPT, os.O_RDONLY, FileStat(*STAT.unpack(stat_of(mode)[1])))]
        saved = WorkerState(files=files, directories=[], memory=SharedMemory(17, []))
        fds = [one.fileno() for one in (device, orders, bench.pair()[0], bench.pair()[0], *paging)]
        server = Server(saved, self.pid, fds, None)
        bench.callback(server._line.hang_up)
        self.served = bench.serving(server.serve, self.orders)
        self.shim = Forwarder()
        self.shim.pid, self.shim._orders = self.pid, self.orders.fileno()
        self.file = self.node(b"%d" % KEPT)

    def send(self, operation, node, body=b"", thread=None):
        self.kernel.send(request(operation, node, body, self.pid if thread is None else thread))

    def ask(self, *what, **who):
        self.send(*what, **who)
        return reply(self.kernel)

    def node(self, name):
        return struct.unpack_from("<Q", self.ask(fuse.LOOKUP, fuse.ROOT, name + b"\0")[1])[0]

    def go(self):
        """As after a restore, in which CRIU has opened the file."""
        assert self.ask(fuse.OPEN, self.file, bytes(8))[1][:8] == struct.pack("<Q", KEPT)
        self.shim.go()
        self.deputy = self.bench.enter_context(socket.socket(fileno=self.shim.new_line()))
        self.deputy.settimeout(PATIENCE_S)
        return self

    def forward(self, *what, answers):
        """Return the calls that the deputy gets for a request, and the reply."""
        self.send(*what)
        calls = []
        for answer in answers:
            calls += calls_in(self.deputy.recv(1 << 16))
            self.deputy.sendall(calls[-1].answer(*answer))
        return calls, reply(self.kernel)


def ioctl(command, handle=KEPT):
    return struct.pack("<Q4xI16x", handle, command)


def transfer(size, data=b"", handle=KEPT, flags=0):
    return fuse.TRANSFER.pack(handle, 0, size, flags) + data


def lock(is_flock):
    return struct.pack("<QQqqI4xI4x", KEPT, 1, 0, 9, fcntl.F_WRLCK, is_flock)


def test_the_server_ends_when_its_shim_hangs_up(bench):
    worker = Worker(bench)
    worker.orders.close()
    assert worker.served.result(PATIENCE_S) is None


@pytest.mark.parametrize(
    ("operation", "body", "answer"),
    [
        (fuse.LOOKUP, b"unknown\0", (errno.ENOENT, b"")),
        (fuse.OPENDIR, bytes(8), (0, struct.pack("<Q8x", NO_HANDLE))),
        (fuse.POLL, bytes(24), (0, struct.pack("<I4x", select.POLLIN | select.POLLOUT))),
        (fuse.IOCTL, ioctl(commands.WHICH_HANDLE), (0, struct.pack("<i12x", KEPT))),
        (fuse.IOCTL, ioctl(commands.WHICH_HANDLE, handle=99), (errno.EIO, b"")),
        (fuse.IOCTL, ioctl(1), (errno.ENOTTY, b"")),
        (fuse.STATFS, b"", (0, bytes(80))),
        (fuse.FLUSH, bytes(24), NOTHING),
        (fuse.READ, transfer(1), (errno.EIO, b"")),
        (99, b"", (errno.ENOSYS, b"")),
    ],
)
def test_a_paused_server_answers_from_what_it_knows(bench, operation, body, answer):
    worker = Worker(bench)
    assert worker.ask(operation, worker.file, body) == answer


def test_the_shim_never_waits_for_another_node(bench):
    worker = Worker(bench).go()
    error, attributes = worker.ask(fuse.GETATTR, worker.file, bytes(16), thread=1)
    assert (error, struct.unpack_from("<76xI", attributes)) == (0, (stat.S_IFREG,))
    assert waiting(worker.deputy) == b""


def test_a_read_is_made_by_the_deputy(bench):
    worker = Worker(bench).go()
    (call,), answer = worker.forward(fuse.READ, worker.file, transfer(9), answers=[(4, b"data")])
    assert (call.is_a("pread"), call.arguments[0], answer) == (True, KEPT, (0, b"data"))


@pytest.mark.parametrize(
    ("results", "answer"),
    [
        ([3, 1], (0, struct.pack("<I4x", 4))),
        ([3, -errno.EIO], (0, struct.pack("<I4x", 3))),
        ([-errno.EAGAIN], (errno.EAGAIN, b"")),
    ],
)
def test_a_write_to_a_pipe_fails_only_if_nothing_was_written(bench, results, answer):
    worker = Worker(bench, stat.S_IFIFO).go()
    assert worker.forward(fuse.WRITE, worker.file, transfer(4, b"data"), answers=zip(results))[1] == answer


def test_a_call_on_a_semaphore_comes_as_the_name_of_an_attribute(bench):
    worker = Worker(bench).go()
    node, name = worker.node(b"semaphores"), b"user." + struct.pack(">3q", 2, 20, 0).hex().encode()
    (call,), answer = worker.forward(fuse.GETXATTR, node, bytes(8) + name + b"\0", answers=[(5,)])
    assert (call.is_a("sem_getvalue"), call.arguments[0], answer) == (True, 20, (0, struct.pack("<i", 5)))
    assert worker.ask(fuse.GETXATTR, node, bytes(8) + b"security.selinux\0") == (errno.ENODATA, b"")


@pytest.mark.parametrize(
    ("operation", "body"),
    [(fuse.SETLK, lock(True)), (fuse.IOCTL, ioctl(LOCK_DIRECTORY | fcntl.LOCK_EX | fcntl.LOCK_NB))],
)
def test_flock_is_made_on_the_deputys_own_descriptor(bench, operation, body):
    worker = Worker(bench).go()
    (call,), answer = worker.forward(operation, worker.file, body, answers=[(-errno.EAGAIN,)])
    assert (call.is_a("flock"), call.arguments[:2]) == (True, [KEPT, fcntl.LOCK_EX | fcntl.LOCK_NB])
    assert answer == (errno.EAGAIN, b"")


def test_a_worker_cannot_leave_until_a_close_has_ended_its_record_lock(bench):
    worker = Worker(bench).go()
    flush = fuse.FLUSH, worker.file, struct.pack("<Q8xQ", KEPT, 1)
    assert worker.ask(*flush) == NOTHING
    assert worker.forward(fuse.SETLK, worker.file, lock(False), answers=[(30,), (0, bytes(32))])[1] == NOTHING
    with pytest.raises(ValueError, match="has locked a file"):
        worker.shim.settle()
    (call,), _ = worker.forward(*flush, answers=[NOTHING])
    assert (call.is_a("close"), call.arguments[0]) == (True, 30)


def test_an_open_for_both_directions_waits_for_the_jobs_node(bench):
    worker = Worker(bench).go()
    bench.set_clock(recall)
    worker.send(fuse.CREATE, worker.node(b"dev-shm"), struct.pack("<II8x", os.O_RDWR, 0o600) + b"block\0")
    assert worker.ask(fuse.STATFS, fuse.ROOT) == (0, bytes(80))
    assert worker.shim.ask(commands.NEED) == {"path": "/dev/shm/block", "vital": True}


def test_a_read_into_shared_memory_gathers_the_workers(bench):
    reads, inspector = bench.pair()
    worker = Worker(bench, paging=[bench.pair()[0], bench.pair()[0], reads]).go()
    bench.patch(Restarts, "begin", lambda *_: None)  # the child is in no call that could be restarted
    worker.send(fuse.READ, worker.file, struct.pack("<QQII16x", KEPT, 0, 1, 2))
    assert inspector.recv(4) == struct.pack("<I", worker.pid)
    inspector.send(b"\1")
    assert reply(worker.kernel) == (errno.EINTR, b"")
    assert worker.shim.ask(commands.NEED) == {"path": direct_reads.WHY, "memory": True}


def test_what_the_server_finds_unmovable_refuses_the_dump(bench):
    orders, server = bench.pair(socket.SOCK_STREAM)
    shim = Forwarder()
    shim._orders = orders.fileno()
    server.sendall(frames.frame(frames.K_REPLY, frames.pack({"unmovable": "half closed"})))
    shim.settle()
    with pytest.raises(ValueError, match="half closed"):
        shim.prepare_dump([])


def test_images_cannot_have_a_process_outside_the_job_changed(bench):
    bench.patch(semaphores, "wrap", lambda pid, *_: pytest.fail(f"{pid} was changed"))
    with pytest.raises(ValueError, match="not the job's"):
        Forwarder().wrap(WorkerState(files=[], directories=[], semaphores={str(bench.child()): []}), pids=[])
