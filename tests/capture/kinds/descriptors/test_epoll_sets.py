"""Entries of an epoll set that CRIU would bring back to life."""

import os
import select
import socket
from select import EPOLLET, EPOLLIN, EPOLLONESHOT, EPOLLOUT, EPOLLPRI

import pytest

from omcore.capture.kinds.descriptors import epoll_sets
from omcore.common.libc import libc
from omcore.host.linux import epoll

EPOLLEXCLUSIVE = 1 << 28  # the `select` of conda and uv lacks it


class Watcher:
    """An epoll set that the test shares with the job."""

    def __init__(self, children, keep):
        self._children = children
        self.fd, self.files = keep(select.epoll()).fileno(), []

    def add(self, file, events, data=7):
        epoll.control(self.fd, epoll.ADD, file, events, data)
        self.files.append(file)

    def take(self):
        return epoll.take(self.fd, 9)

    def job(self):
        return self._children.holding(self.fd, *self.files).pid

    def look(self, running=()):
        return epoll_sets.look([self.job()], -1, lambda: running)


@pytest.fixture
def watcher(children, keep):
    return Watcher(children, keep)


@pytest.fixture
def readable(keep):
    reader, writer = keep(os.pipe())
    os.write(writer, b"data")
    return reader


@pytest.mark.parametrize("counter", [False, True])
def test_an_edge_that_the_job_has_seen_does_not_come_again(watcher, readable, keep, counter):
    file = keep(os.eventfd(1)) if counter else readable
    watcher.add(file, EPOLLIN | EPOLLET)
    assert watcher.take() == {7}
    rows = watcher.look()
    epoll.control(watcher.fd, epoll.MODIFY, file, EPOLLIN | EPOLLET, 7)  # as when CRIU adds it
    epoll_sets.give(rows)
    assert watcher.take() == set()


def test_an_edge_that_the_job_has_not_seen_stays(watcher, readable):
    watcher.add(readable, EPOLLIN | EPOLLET)
    assert watcher.look() == []
    assert watcher.take() == {7}


def test_a_file_that_is_not_ready_has_no_edge(watcher, readable):
    watcher.add(readable, EPOLLPRI | EPOLLET)
    assert watcher.look() == []


def test_the_edge_of_a_udp_socket_comes_again_because_its_queue_is_new(watcher, keep):
    watcher.add(keep(socket.socket(type=socket.SOCK_DGRAM)).fileno(), EPOLLOUT | EPOLLET)
    assert watcher.take() == {7}
    assert watcher.look() == []


@pytest.mark.parametrize("doubt", ["equal data", "exclusive signals", "shared set", "no access"])
def test_in_doubt_an_edge_comes_twice_rather_than_never(watcher, readable, keep, request, doubt):
    watcher.add(readable, EPOLLIN | EPOLLET)
    assert watcher.take() == {7}
    if doubt == "equal data":
        watcher.add(keep(os.eventfd(0)), EPOLLIN)
    elif doubt == "exclusive signals":
        watcher.add(keep(libc.signalfd(-1, bytes(128), 0)), EPOLLIN | EPOLLEXCLUSIVE, data=8)
    elif doubt == "no access":
        request.getfixturevalue("unborrowable")
    assert watcher.look(running=[watcher.job()] if doubt == "shared set" else []) == []


def test_a_set_that_watches_another_processes_file_is_left_to_criu(watcher, readable):
    watcher.add(readable, EPOLLIN | EPOLLONESHOT)
    assert watcher.take() == {7}
    assert len(watcher.look()) == 1
    watcher.files.clear()
    assert watcher.look() == []


def spend(watcher, file):
    """Return whether a one-shot entry that CRIU has added again is spent afterwards."""
    watcher.add(file, EPOLLONESHOT)
    pid = watcher.job()
    epoll_sets.give([epoll_sets.SetEntry(pid, watcher.fd, file, file, EPOLLONESHOT, data=7, kinds=0, level=0)])
    (entry,) = epoll.entries(pid, watcher.fd)
    assert not entry.events & (EPOLLIN | EPOLLOUT)
    return entry.spent


@pytest.mark.parametrize("content", [b"", b"data"])
def test_the_entry_of_a_pipe_is_spent_again_and_its_content_stays(watcher, keep, content):
    reader, writer = keep(os.pipe())
    os.write(writer, content)
    assert spend(watcher, reader)
    os.write(writer, b".")
    assert os.read(reader, 9) == content + b"."


def test_the_entry_of_an_idle_listener_cannot_be_spent_and_fails_nothing(watcher, keep):
    assert not spend(watcher, keep(socket.create_server(("127.0.0.1", 0))).fileno())


@pytest.mark.parametrize(("number", "events"), [(1 << 31, 0), (3, 1 << 32)])
def test_an_entry_that_is_out_of_range_is_refused(watcher, number, events):
    with pytest.raises(ValueError, match="out of range"):
        epoll_sets.give([epoll_sets.SetEntry(watcher.job(), watcher.fd, number, 3, events, data=7, kinds=0, level=0)])
