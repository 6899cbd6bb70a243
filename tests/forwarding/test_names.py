"""Requests on names in the job's /tmp: what is refused, and what must wait for the job's node."""

import ctypes
import errno
import os
import stat
import struct

import pytest

from omcore.capture import pod_processes
from omcore.forwarding import foreign, fuse, recall
from omcore.forwarding.fuse_names import FuseNames
from omcore.forwarding.fuse_nodes import FuseNodes
from omcore.forwarding.recall import NeedsRecall, Recall
from tests.forwarding.bench import Bench, call_line, request, stat_of, waiting

ME, OTHER = 1000, 1001
STICKY, PLAIN = stat_of(stat.S_IFDIR | 0o1777), stat_of(stat.S_IFDIR | 0o777)


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


class Tmp:
    """The /tmp of an ordinary user's worker, with one file."""

    def __init__(self, bench, mode=stat.S_IFREG, owner=ME):
        bench.patch(os, "getuid", lambda: ME)
        self.pid, tree, self.recall = bench.child(), FuseNodes(), Recall()
        device, self.kernel = bench.pair()
        self.handlers = FuseNames(tree, self.recall, fuse.Device(device.fileno())).handlers()
        self.top = tree.root.children[b"tmp"]
        self.file = tree.found(self.top, b"file", stat_of(mode, owner)[1])

    def request(self, operation=fuse.OPEN, body=b""):
        return fuse.Request(memoryview(request(operation, 0, body, self.pid)))

    def ask(self, operation, body, *answers, node=None):
        return outcome(self.handlers[operation](self.request(operation, body), node or self.file), *answers)


def outcome(steps, *answers):
    """The result of a request, or its errno, if the deputy gives these answers and then succeeds with no data."""
    try:
        next(steps)
        for answer in (*answers, *[(0, b"")] * 9):
            steps.send(answer)
    except StopIteration as done:
        return done.value
    except OSError as error:
        return error.errno
    raise AssertionError("it does not end")


def test_a_file_that_became_a_directory_is_stale(bench):
    assert Tmp(bench).ask(fuse.GETATTR, bytes(16), PLAIN) == errno.ESTALE


@pytest.mark.parametrize(("by_handle", "shown"), [(0, OTHER), (1, ME)])
def test_stat_shows_the_true_owner_and_the_kernel_does_not_keep_it(bench, by_handle, shown):
    tmp = Tmp(bench, owner=OTHER)
    attributes = tmp.ask(fuse.GETATTR, bytes([by_handle]) + bytes(15), stat_of(stat.S_IFREG, OTHER))
    assert struct.unpack_from("<84xI", attributes) == (shown,)
    assert bool(waiting(tmp.kernel)) is (shown == OTHER)


def test_a_named_pipe_waits_for_the_jobs_node_and_fails_if_that_is_waived(bench):
    tmp, body = Tmp(bench), struct.pack("<I12x", stat.S_IFIFO) + b"pipe\0"
    with pytest.raises(NeedsRecall):
        tmp.ask(fuse.MKNOD, body, node=tmp.top)
    tmp.recall.waive(vital=True)
    assert tmp.ask(fuse.MKNOD, body, node=tmp.top) == errno.EOPNOTSUPP


@pytest.mark.parametrize(
    ("mode", "operation", "name", "expected"),
    [
        (stat.S_IFREG, fuse.GETXATTR, b"user.a\0", b"the job's"),
        (stat.S_IFREG, fuse.GETXATTR, b"security.capability\0", errno.ENODATA),
        (stat.S_IFLNK, fuse.GETXATTR, b"user.a\0", errno.ENODATA),
        (stat.S_IFLNK, fuse.LISTXATTR, b"", b""),
        (stat.S_IFREG, fuse.SETXATTR, b"user.a\0value", b""),
        (stat.S_IFREG, fuse.SETXATTR, b"trusted.a\0value", errno.EOPNOTSUPP),
    ],
)
def test_only_the_users_extended_attributes_are_forwarded(bench, mode, operation, name, expected):
    assert Tmp(bench, mode).ask(operation, struct.pack("<I4x", 64) + name, (9, b"the job's")) == expected


CREATING = call_line("openat", 0, 0, os.O_CREAT)


@pytest.mark.parametrize(
    ("lines", "creates"),
    [
        ([CREATING], True),
        ([call_line("openat", 0, os.O_CREAT, 0)], False),
        ([call_line("open", 0, os.O_CREAT)], True),
        ([call_line("creat")], True),
        ([call_line("execve")], False),
        ([b"running", call_line("execve")], False),
        ([None], True),
    ],
)
def test_whether_another_users_file_is_opened_to_create_it_is_read_from_the_call(bench, lines, creates):
    tmp = Tmp(bench, owner=OTHER)
    bench.show_calls(*lines)
    assert outcome(foreign.meant_to_create(tmp.request(), tmp.file), STICKY) is creates


@pytest.mark.parametrize("flags", [0, os.O_CREAT])
def test_the_flags_of_openat2_are_read_from_memory(bench, flags):
    tmp, how = Tmp(bench, owner=OTHER), ctypes.c_uint64(flags)
    bench.show_calls(call_line("openat2", 0, 0, ctypes.addressof(how)))
    bench.patch(pod_processes, "peek", lambda _, address, size: ctypes.string_at(address, size))
    assert outcome(foreign.meant_to_create(tmp.request(), tmp.file), STICKY) is bool(flags)


@pytest.mark.parametrize(
    ("mode", "owner", "parent"),
    [(stat.S_IFREG, ME, STICKY), (stat.S_IFREG, OTHER, PLAIN), (stat.S_IFDIR, OTHER, STICKY)],
)
def test_only_another_users_file_in_a_sticky_directory_is_protected(bench, mode, owner, parent):
    tmp = Tmp(bench, mode, owner)
    bench.show_calls(CREATING)
    assert outcome(foreign.meant_to_create(tmp.request(), tmp.file), parent) is False


@pytest.mark.parametrize(("call", "expected"), [("readlink", b"target"), ("openat", errno.EACCES)])
def test_another_users_link_can_be_read_but_not_followed(bench, call, expected):
    tmp = Tmp(bench, stat.S_IFLNK, OTHER)
    tmp.recall.waive(vital=True)
    bench.show_calls(call_line(call))
    assert tmp.ask(fuse.READLINK, b"", STICKY, (6, b"target")) == expected


def test_the_most_urgent_recent_need_is_reported(bench):
    bench.set_clock(recall)
    needs = Recall()
    assert needs.wants(b"/tmp/socket")
    bench.now += 0.5
    assert needs.wants(b"/tmp/file", vital=False)
    for expected in ({"path": "/tmp/socket", "vital": True}, {"path": "/tmp/file", "vital": False}, {}):
        assert needs.need() == expected
        bench.now += 0.5


def test_nothing_waits_once_the_worker_is_beside_its_job():
    needs = Recall()
    needs.beside = True
    assert not needs.wants(b"/tmp/socket")
