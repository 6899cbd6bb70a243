"""What keeps a process from becoming a worker, or a worker from leaving its job's node again."""

import os
import socket
from types import SimpleNamespace

import pytest

from omcore.forwarding import fuse_nodes, holdings, places, real_descriptors
from tests.forwarding.bench import Bench, mapping


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


def obstacles(pid, away=False):
    return [text for _, text in holdings.obstacles([pid], away)]


@pytest.mark.parametrize(
    ("one", "expected"),
    [
        (mapping("/dev/shm/sem.abc (deleted)"), True),
        (mapping("/memfd:sem.shared (deleted)"), True),
        (mapping("/dev/shm/sem.abc", "rw-p"), False),
        (mapping("/dev/shm/sem.abc", size=8192), False),
        (mapping("/home/sem.abc"), False),
    ],
)
def test_a_semaphore_is_known_by_its_mapping(one, expected):
    assert holdings.is_semaphore(one) is expected


@pytest.mark.parametrize(
    ("name", "permissions", "away", "expected"),
    [
        ("view/a", "r--s", False, []),
        ("view/a", "rw-s", False, ["has mapped {} for writing"]),
        ("view/a", "r-xp", False, ["has loaded {}"]),
        ("elsewhere", "r-xp", False, []),
        ("view/a (deleted)", "rw-s", False, []),
        ("view/a (deleted)", "rw-s", True, ["has mapped {}"]),
    ],
)
def test_a_temporary_file_may_be_mapped_only_shared_and_for_reading(bench, name, permissions, away, expected):
    pid = bench.child()
    bench.show_maps(mapping(path := bench.path / name, permissions))
    assert obstacles(pid, away) == [text.format(path) for text in expected]


@pytest.mark.parametrize(
    ("name", "flags", "expected"),
    [
        ("view/a", os.O_CREAT, []),
        ("view", os.O_RDONLY, ["has {} open"]),
        ("view", os.O_PATH, ["has opened {} with O_PATH or O_ASYNC"]),
        (".", os.O_PATH, []),
    ],
)
def test_only_regular_temporary_files_may_be_open(bench, name, flags, expected):
    pid = bench.child(os.open(path := bench.path / name, flags))
    assert obstacles(pid) == [text.format(path) for text in expected]


@pytest.mark.parametrize(
    ("kind", "listens", "reachable"),
    [(socket.SOCK_STREAM, True, True), (socket.SOCK_STREAM, False, False), (socket.SOCK_DGRAM, False, True)],
)
def test_a_port_counts_if_others_can_reach_it(kind, listens, reachable):
    with socket.socket(type=kind) as sock:
        sock.bind(("127.0.0.1", 0))
        if listens:
            sock.listen()
        assert holdings.reachable_at(sock) == f"port {sock.getsockname()[1]}" * reachable


def test_the_groups_of_a_netlink_socket_are_no_port():
    sock = SimpleNamespace(
        family=socket.AF_NETLINK, type=socket.SOCK_DGRAM, getsockopt=lambda *_: 0, getsockname=lambda: (7, 1)
    )
    assert holdings.reachable_at(sock) == ""


def test_a_worker_that_maps_the_real_shared_memory_keeps_the_jobs_directories():
    borrowed = places.Borrowed()
    borrowed.lender, borrowed.for_good = "job", True
    with pytest.raises(ValueError, match="for their shared memory"):
        borrowed.give_back([])
    assert borrowed.lender == "job"


def test_a_worker_in_a_deleted_directory_keeps_them_too(bench):
    (directory := bench.view / "gone").mkdir()
    pid = bench.child(cwd=directory)
    directory.rmdir()
    bench.patch(places, "AgentSession", lambda pid: pytest.fail("it was changed"))
    with pytest.raises(ValueError, match="works in a deleted directory"):
        places.Borrowed().give_back([pid])


class Entered(Exception):
    """In place of running calls in a stopped process."""

    def __enter__(self):
        raise self

    def __exit__(self, *_):
        pass


def test_a_descriptor_is_exchanged_only_for_the_same_file(bench):
    fd = os.open(path := bench.view / "file", os.O_RDWR | os.O_CREAT)
    holders, inode = [(bench.child(fd), fd)], fuse_nodes.inode_of(fuse_nodes.about(os.fstat(fd)))
    bench.patch(real_descriptors, "AgentSession", Entered)
    with pytest.raises(Entered):
        real_descriptors._replace(holders, path, inode)
    path.unlink()
    path.touch()
    real_descriptors._replace(holders, path, inode)
