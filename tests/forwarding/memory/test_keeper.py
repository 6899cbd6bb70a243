"""The job's side of paged memory: a keeper in a thread, the workers that ask it, and the shim that commands it."""

import os
import socket

import pytest

from omcore.capture.tracing.holding import for_a_moment
from omcore.forwarding.memory import directory, job_memory, keeper, real_files, regions, worker_memory
from omcore.forwarding.memory.directory import BLOCK, GATHER, GIVE, RECALL, RELEASE, RELEASED, WANT
from omcore.forwarding.memory.job_memory import JobMemory, MemoryLost
from omcore.forwarding.memory.remap import CannotRemap
from omcore.host.linux.thread_hold import ThreadHold
from tests.forwarding.bench import PATIENCE_S, Bench, waiting

FIRST, SECOND = (0, 0), (0, BLOCK)


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


class Job:
    """Its one region is paged.  `links` lead to the workers that have returned."""

    def __init__(self, bench):
        self.bench, self.links = bench, []
        theirs, self.orders = bench.pair()
        self.orders.setblocking(True)
        self.keeper = keeper.Keeper(bench.pair()[0].fileno(), bench.pair()[0].fileno(), theirs.fileno())
        bench.callback(lambda: [os.close(pod) for pod in self.keeper._outgoing])
        self.served = bench.serving(self.keeper.serve, self.orders)
        self.memory = JobMemory(lambda: False, lambda: self.links)
        self.memory._orders = os.dup(self.orders.fileno())
        bench.callback(self.memory.end)
        self.region = os.memfd_create("region")
        os.write(self.region, b"real".ljust(BLOCK, b"\0") * 2)
        self.memory.ask(keeper.REGION, self.region)

    def worker(self):
        sock = self.bench.enter_context(socket.socket(fileno=self.memory.admit([], None)))
        sock.settimeout(PATIENCE_S)
        return sock

    def reunite(self):
        self.memory.reunite(lambda switch: switch())


def say(worker, kind, block=FIRST, data=b""):
    worker.send(directory.pack(kind, block, data))


def heard(worker):
    kind, _, data = directory.unpack(worker.recv(directory.MOST_BYTES))
    return kind, data


@pytest.mark.parametrize(
    ("back", "content"), [((GIVE, SECOND, b"REAL"), b"REAL"), ((RELEASE, FIRST, RELEASED.pack(*SECOND)), b"real")]
)
def test_a_block_passes_from_one_worker_to_the_next(bench, back, content):
    job = Job(bench)
    one, other = job.worker(), job.worker()
    say(one, WANT, SECOND)
    assert heard(one) == (GIVE, b"real")
    say(other, WANT, SECOND)
    assert heard(one) == (RECALL, b"")
    say(one, *back)
    assert heard(other) == (GIVE, content)


@pytest.mark.parametrize(
    ("messages", "words"),
    [
        ([(WANT, (0, 1))], "outside its region"),
        ([(WANT, (0, 2 * BLOCK))], "outside its region"),
        ([(WANT,), (WANT,)], "asked for twice"),
        ([(GIVE, FIRST, b"stale")], "does not have it"),
        ([(WANT,)], "lost with the pod"),
    ],
)
def test_the_keeper_ends_rather_than_store_or_lose_a_block_wrongly(bench, messages, words):
    job = Job(bench)
    with job.worker() as worker:
        for message in messages:
            say(worker, *message)
    with pytest.raises(ValueError, match=words):
        job.served.result(PATIENCE_S)
    assert os.pread(job.region, 4, 0) == b"real"


def test_a_reason_to_gather_reaches_every_worker_and_keeps_new_ones_back(bench):
    job = Job(bench)
    one, other = job.worker(), job.worker()
    say(one, GATHER, data=b"a file")
    assert heard(other) == (GATHER, b"a file")
    with pytest.raises(ValueError, match="another worker is returning for a file"):
        job.worker()


def test_a_job_whose_keeper_has_ended_has_lost_its_memory(bench):
    job = Job(bench)
    job.orders.shutdown(socket.SHUT_WR)
    assert job.served.result(PATIENCE_S) is None
    with pytest.raises(MemoryLost):
        job.memory.watch()


@pytest.mark.parametrize(
    ("lent", "count", "in_flight", "words"),
    [
        (True, 1, False, "has returned to the job may use"),
        (False, regions.MOST + 1, False, "more than 200 regions"),
        (False, 1, True, "passing descriptors"),
        (False, 0, False, "just released"),
    ],
)
def test_memory_is_not_paged_unless_all_its_users_are_known(bench, lent, count, in_flight, words):
    theirs, ours = bench.pair()
    socket.send_fds(ours, [b"f"], [ours.fileno()] * in_flight)
    pid = bench.child(theirs)
    bench.patch(regions, "unpaged", lambda *_: {("/memfd:region", inode) for inode in range(count)})
    with pytest.raises(ValueError, match=words):
        JobMemory(lambda: lent, list).admit([pid], lambda users: for_a_moment(ThreadHold(), users, None))


@pytest.mark.parametrize("obstacle", [None, "a process runs", "a worker is away"])
def test_paging_ends_only_when_all_are_here_and_stopped(bench, obstacle):
    job = Job(bench)
    if obstacle == "a process runs":
        bench.child()
    elif obstacle:
        job.worker()
    job.reunite()
    assert job.memory.paged is bool(obstacle)


def unable_worker(job):
    link, worker = job.bench.pair(socket.SOCK_STREAM)
    job.links.append(link.fileno())
    worker.send(worker_memory.UNABLE)
    return worker


def test_a_worker_that_cannot_switch_is_resumed(bench):
    worker = unable_worker(job := Job(bench))
    job.reunite()
    assert (job.memory.paged, waiting(worker)) == (True, worker_memory.STOP + worker_memory.RESUME)


def test_that_is_an_error_if_a_call_waits_for_the_switch(bench):
    unable_worker(job := Job(bench))
    job.memory.ask(keeper.OPENED)
    with pytest.raises(CannotRemap, match="cannot map it again"):
        job.reunite()


def test_a_job_ends_before_an_open_by_name_could_see_stale_bytes(bench):
    job = Job(bench)
    bench.patch(real_files.Leases, "broken", lambda _: True)
    bench.patch(real_files.Leases, "run_out", lambda _: False)
    assert job.memory.watch()
    assert job.memory.ask().gathers == keeper.BY_NAME
    bench.patch(real_files.Leases, "run_out", lambda _: True)
    with pytest.raises(MemoryLost, match=job_memory.APART):
        job.memory.watch()
