"""The facts of each kind of open file."""

import os
import socket

import pytest

from omcore.capture.compare import databases, descriptors, messages

INODE = "inode number that SQLite expects"
ROLLBACK, WAL = (b"SQLite format 3\0..%c" % version for version in (1, 2))


@pytest.fixture
def facts(children):
    def look(*files, of_copy=False):
        child = children.holding(*files)
        found = descriptors.look({child.pid: []}, of_copy)[child.pid]
        return [found[str(fd)] for fd in files]

    return look


def test_a_duplicate_is_the_same_open_file_and_a_second_opening_is_not(facts, keep):
    first, other = (keep(os.open(os.devnull, os.O_RDONLY)) for _ in range(2))
    names = [one["open file"] for one in facts(first, keep(os.dup(first)), other)]
    assert names[0] == names[1] != names[2]


def test_the_bytes_in_a_pipe_count_only_while_it_has_a_reader(facts, keep):
    reader, writer = keep(os.pipe())
    os.write(writer, b"abc")
    assert facts(writer)[0]["unread bytes"] == "3"
    keep.close(reader)
    assert facts(writer)[0]["unread bytes"] == "0"


def test_a_terminal_tells_whether_it_has_hung_up(facts, keep):
    master, slave = keep(os.openpty())
    assert facts(master)[0]["terminal"] == "open"
    keep.close(slave)
    assert facts(master)[0]["terminal"] == "hung up"


def test_the_unread_datagrams_of_a_socket_are_counted_and_stay(facts, keep):
    near, far = keep(socket.socketpair(type=socket.SOCK_DGRAM))
    for data in (b"ab", b"cde"):
        far.send(data)
    assert facts(near.fileno())[0]["unread bytes"] == "5"
    assert near.recv(9) == b"ab"


def test_a_peek_ends_with_the_stream(keep):
    near, far = keep(socket.socketpair())
    far.send(b"abc")
    far.close()
    assert messages.Unread(near.fileno(), 10).size == 3


def test_a_memory_file_has_seals_and_a_named_file_has_an_inode_number(facts, keep, tmp_path):
    files = keep(os.memfd_create("data")), keep(os.open(tmp_path / "named", os.O_RDWR | os.O_CREAT))
    assert [one.keys() & {"seals", INODE} for one in facts(*files, of_copy=True)] == [{"seals"}, {INODE}]


@pytest.mark.usefixtures("unborrowable")
def test_a_pipe_that_cannot_be_borrowed_has_the_facts_that_proc_shows(facts, keep):
    (found,) = facts(keep(os.pipe())[0])
    assert (found["type"], "capacity" in found) == ("p", False)


@pytest.mark.parametrize(("header", "must_stay"), [(ROLLBACK, True), (WAL, False), (b"text", False)])
def test_only_a_database_with_a_journal_must_keep_its_inode(facts, keep, tmp_path, header, must_stay):
    (path := tmp_path / "file").write_bytes(header.ljust(512))
    assert facts(keep(os.open(path, os.O_RDWR)))[0].get(INODE) == (str(path.stat().st_ino) if must_stay else None)


@pytest.mark.parametrize(
    ("name", "content", "flags", "locks", "journal"),
    [
        ("a", WAL.ljust(512), os.O_RDWR, "", databases.WAL),
        ("a", ROLLBACK.ljust(512), os.O_RDONLY, "", ""),
        ("a", ROLLBACK.ljust(513), os.O_RDWR, "", ""),
        ("encrypted", bytes(512), os.O_RDWR, "POSIX ADVISORY READ 1073741826 1073742335", databases.ROLLBACK),
        ("new.db", b"", os.O_RDWR, "", databases.ROLLBACK),
        ("new.txt", b"", os.O_RDWR, "", ""),
    ],
    ids=["log", "read-only", "odd size", "locked", "new", "empty"],
)
def test_a_writable_database_is_recognised(keep, tmp_path, name, content, flags, locks, journal):
    (path := tmp_path / name).write_bytes(content)
    assert databases.journal(os.getpid(), keep(os.open(path, flags)), str(path), len(content), locks) == journal
