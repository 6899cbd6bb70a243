"""One pod's share of paged memory: when a fault is served, when a block leaves, and what ends the pager."""

import errno
import os
import platform
import struct

import pytest

from omcore.forwarding import fuse
from omcore.forwarding.memory import blocks, direct_reads, directory, helper, pager, regions
from omcore.forwarding.memory.directory import BLOCK, GIVE, GRANT, GRANTED, RECALL, WANT
from omcore.forwarding.memory.guest import WorkerPager
from omcore.forwarding.memory.helper import PAGE
from omcore.forwarding.worker_state import SharedMemory
from tests.forwarding.bench import Bench, Deputy, call_line, mapping, reply, request, waiting

FIRST, REGION_NODE = (0, 0), 2
DIRECTLY, FROM_CACHE = 2, 1


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


class Pod:
    """A worker's pager with one region.  The test is its kernel, its helper and the job's keeper."""

    def __init__(self, bench):
        bench.set_clock(blocks, pager)
        self.bench, self.deputy, self._reading = bench, Deputy(bench), None
        (device, self.kernel), (orders, self.helper) = bench.pair(), bench.pair()
        saved = SharedMemory(17, [(0, 2 * BLOCK)])
        self.guest = WorkerPager(self.deputy.line, None, saved, device.fileno(), orders.fileno(), -1)
        self.pager = self.guest.pager
        self.pager.closed = False

    def request(self, operation, size=PAGE, flags=0, opened=0, data=b"", offset=0):
        body = struct.pack("<8xQII8xI4x", offset, size, flags, opened) + data
        self.kernel.send(request(operation, REGION_NODE, body, thread=2))
        self.pager.serve({self.pager.descriptors[0]: 0})

    def said(self, result=None):
        """The messages for the keeper since the last look."""
        self.guest.advance()
        messages = []
        for call in self.deputy.calls():
            if call.is_a("read"):
                self._reading = call
            else:
                self.deputy.answer(call, result or len(call.data) - 1)
                messages.append(directory.unpack(call.data[:-1]))
        return messages

    def hear(self, kind, data=b"", result=None):
        self.said()
        message = directory.pack(kind, FIRST, data)
        self.deputy.answer(self._reading, len(message) if result is None else result, message)

    def owning(self):
        self.request(fuse.READ)
        assert (self.said(), waiting(self.kernel)) == ([(WANT, FIRST, b"\0")], b"")
        self.hear(GIVE, b"page")
        assert reply(self.kernel) == (0, b"page".ljust(PAGE, b"\0"))
        return self

    def dropping(self):
        """Have the block recalled, up to the order for the helper."""
        self.hear(RECALL)
        assert (self.said(), waiting(self.helper)) == ([], b"")
        self.bench.now += 1
        assert (self.said(), waiting(self.helper)) == ([], helper.ORDER.pack(*FIRST, 1))
        return self

    def helper_says(self, answer):
        self.helper.send(answer)
        self.pager.blocks.hear_helper()


def test_a_changed_block_goes_back_with_its_data_and_leaves_a_hole(bench):
    pod = Pod(bench).owning().dropping()
    pod.request(fuse.WRITE, 4, FROM_CACHE, data=b"PAGE")
    assert reply(pod.kernel) == (0, struct.pack("<I4x", 4))
    pod.helper_says(helper.GONE)
    assert pod.said() == [(GIVE, FIRST, b"PAGE".ljust(BLOCK, b"\0"))]
    assert (os.pread(pod.pager.stores[0], 4, 0), pod.pager.gathers) == (bytes(4), "")


def test_a_fault_on_a_leaving_block_waits_until_the_helper_has_taken_too_long(bench):
    pod = Pod(bench).owning().dropping()
    pod.request(fuse.READ)
    assert (pod.said(), waiting(pod.kernel)) == ([], b"")
    bench.now += 1
    pod.said()
    assert reply(pod.kernel)[1][:4] == b"page"
    pod.helper_says(helper.GONE)
    assert pod.said() == []


def test_the_helper_is_not_bothered_before_a_block_could_be_used(bench):
    pod = Pod(bench).owning()
    pod.hear(RECALL)
    assert pod.guest.advance() == pytest.approx(0.003)


@pytest.mark.parametrize(
    "what",
    [(fuse.READ, PAGE, DIRECTLY), (fuse.WRITE, 1, 0, os.O_DIRECT), (fuse.FALLOCATE,)],
    ids=["read", "write", "size"],
)
def test_to_use_the_memory_as_a_file_gathers_the_workers(bench, what):
    pod = Pod(bench)
    pod.request(*what)
    assert (pod.said(), waiting(pod.kernel)) == ([(directory.GATHER, FIRST, pager.AS_FILE.encode())], b"")


def test_a_closed_pager_asks_for_no_block(bench):
    pod = Pod(bench)
    pod.pager.closed = True
    pod.request(fuse.READ)
    assert (pod.said(), reply(pod.kernel)) == ([], (errno.EIO, b""))


def test_an_interrupted_wait_for_the_keeper_is_made_again(bench):
    pod = Pod(bench)
    pod.hear(GIVE, result=-errno.EINTR)
    assert len(pod.owning().pager.blocks) == 1


def fault(pod):
    pod.request(fuse.READ)
    return pod


FATAL = {
    "in pieces of more than a page": lambda pod: pod.request(fuse.READ, 2 * PAGE),
    "through the kernel's cache": lambda pod: pod.request(fuse.WRITE),
    "that another pod has": lambda pod: fault(pod).request(fuse.WRITE, 1, FROM_CACHE, data=b"x"),
    "that was not requested": lambda pod: pod.owning().hear(GIVE, b"stale"),
    "more blocks were granted": lambda pod: fault(pod).hear(GRANT, GRANTED.pack(1, 0)),
    "keeper of its shared memory": lambda pod: pod.hear(GIVE, result=0),
    "shared memory has ended": lambda pod: fault(pod).said(result=-errno.EPIPE),
    "cannot be taken from the kernel": lambda pod: pod.owning().dropping().helper_says(b""),
}


@pytest.mark.parametrize("words", FATAL)
def test_the_pager_ends_rather_than_show_wrong_memory(bench, words):
    with pytest.raises(ValueError, match=words):
        FATAL[words](Pod(bench))


def test_a_block_that_cannot_be_erased_ends_the_pager(bench):
    pod = Pod(bench).owning().dropping()
    pod.pager.stores[0] = os.open(f"/proc/self/fd/{pod.pager.stores[0]}", os.O_RDONLY)
    with pytest.raises(OSError, match="fallocate"):
        pod.helper_says(helper.GONE)


def test_a_block_that_is_stored_only_in_part_ends_the_pager(bench):
    pod = fault(Pod(bench))
    bench.patch(os, "pwrite", lambda *_: 1)
    with pytest.raises(OSError, match="no room"):
        pod.hear(GIVE, b"page")


@pytest.mark.skipif(platform.machine() != "x86_64", reason="workers run only on x86-64")
def test_the_helper_fails_on_a_region_that_it_cannot_map(bench):
    os.ftruncate(region := os.memfd_create("region"), 1 << 60)
    bench.patch(regions, "path_of", lambda _: f"/proc/self/fd/{region}")
    bench.patch(os, "O_DIRECT", 0)  # which a memory file takes only since Linux 6.6
    with pytest.raises(OSError, match="mmap"):
        helper.Helper(-1)._drop(*FIRST, pages=0)


@pytest.mark.parametrize(
    ("name", "address", "shared"), [("read", 0x10FFF, True), ("read", 0x11000, False), ("mmap", 0x10000, False)]
)
def test_only_a_read_whose_buffer_is_paged_counts_as_one_into_shared_memory(bench, name, address, shared):
    bench.show_calls(b"running", call_line(name, 3, address, 1))
    bench.patch(regions, "paged_mappings", lambda _: [mapping(regions.path_of(0))])
    assert direct_reads._reads_into_shared(2) is shared
