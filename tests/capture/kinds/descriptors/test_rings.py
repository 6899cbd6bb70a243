"""An idle io_uring like libuv's is taken out and put back; others are refused."""

import os
import resource

import pytest

from omcore.capture.failures import Refused
from omcore.capture.kinds.descriptors import rings
from omcore.host.linux import io_uring, procfs
from omcore.host.linux.ptrace import SeizeError
from tests.support.capturekit import PAGE, tree

pytestmark = pytest.mark.skipif(not io_uring.layout() or not io_uring.HAS_OWN_INODE, reason="no usable io_uring")


@pytest.fixture
def with_ring(children):
    def start(entries=256, then=""):
        child = children.python(
            "libc.epoll_create1(0); params = ctypes.create_string_buffer(120)\n"
            f"ring = libc.syscall(425, {entries}, ctypes.addressof(params), 0)\n"
            f"libc.mmap(0, {PAGE}, 3, 1, ring, 0); {then}"
        )
        if "SqMask" not in procfs.fdinfo(child.pid, child.ask("ring")):
            pytest.skip("this kernel does not show the state of a ring")
        return child.stop()

    return start


def places(child):
    return rings.used([child.pid]), [one.start for one in procfs.maps(child.pid) if one.path == io_uring.LINK]


def test_a_ring_comes_back_at_its_descriptor_and_address(with_ring):
    child, kind = with_ring(), rings.Rings()
    before = places(child)
    kind.take_out(tree(child))
    assert places(child) == ([], []) != before
    kind.roll_back(tree(child))
    assert places(child) == before


@pytest.mark.parametrize(
    ("how", "why"), [({"then": "os.dup(ring)"}, "share an io_uring"), ({"entries": 8}, "in a way of its own")]
)
def test_a_ring_that_could_not_be_made_again_is_refused(with_ring, how, why):
    with pytest.raises(Refused, match=why):
        rings.Rings().take_out(tree(with_ring(**how)))


def test_a_ring_with_a_request_under_way_is_refused(with_ring, monkeypatch):
    monkeypatch.setattr(io_uring, "idle", lambda fd: False)
    with pytest.raises(Refused, match="waits for a request"):
        rings.Rings().take_out(tree(with_ring()))


@pytest.mark.usefixtures("unborrowable")
def test_a_ring_that_cannot_be_read_is_refused(with_ring):
    with pytest.raises(Refused, match="cannot be read"):
        rings.Rings().take_out(tree(with_ring()))


def test_a_ring_stays_if_its_process_could_not_make_another(with_ring):
    child = with_ring()
    before, count = places(child), len(os.listdir(f"/proc/{child.pid}/fd"))
    resource.prlimit(child.pid, resource.RLIMIT_NOFILE, (count, count))
    with pytest.raises(SeizeError, match="Too many open files"):
        rings.Rings().take_out(tree(child))
    assert places(child) == before


def test_a_worker_thread_that_does_not_end_refuses_the_move(with_ring, children, monkeypatch):
    child, worker = with_ring(), children.holding().pid
    monkeypatch.setattr(io_uring, "workers", lambda pid: [worker])
    monkeypatch.setattr(rings, "_WORKERS_S", 0)
    with pytest.raises(Refused, match="kernel worker threads"):
        rings.Rings().take_out(tree(child))
