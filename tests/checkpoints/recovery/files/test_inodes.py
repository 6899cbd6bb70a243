"""Files and directories are recognised later, and on other nodes."""

import errno
import fcntl
import os

import pytest

from omcore.checkpoints.recovery.files import directories, inodes, locks
from omcore.checkpoints.recovery.files.saved_files import Lock, Node, Saved, Stamp
from omcore.files.volumes import identity
from omcore.types import replace
from tests.checkpoints.recovery.files.kit import SECOND


def stamp(path, local=True):
    return inodes.stamp_of(str(path), path.lstat(), local)


def test_a_file_that_its_home_serves_is_known_by_the_second_of_its_last_write(files):
    path = files.write("file", "text")
    os.utime(path, ns=(0, 5 * SECOND + 1))
    served = stamp(path, local=False)
    assert served == Stamp(path.stat().st_mode, 5 * SECOND + 1)
    os.utime(path, ns=(0, 5 * SECOND + 2))
    assert inodes.untouched(path.stat(), served)
    os.utime(path, ns=(0, 6 * SECOND))
    assert not inodes.untouched(path.stat(), served)


@pytest.mark.parametrize(
    ("change", "same"), [({}, True), ({"inode": 1, "born_ns": 0}, False), ({"born_ns": 1}, False), ({"inode": 0}, True)]
)
def test_an_inode_is_the_same_unless_its_number_or_its_birth_differs(files, change, same):
    files.needs_birth_times()
    path = files.write("file", "text")
    assert inodes.is_same_inode(Saved(str(path), "reads", stamp=replace(stamp(path), **change)), str(path)) == same


def test_a_renamed_file_is_found_only_if_its_birth_rules_out_a_reused_number(files, monkeypatch):
    files.needs_birth_times()
    old = files.write("a/b/old", "text")
    was, new = stamp(old), old.rename(files.work / "a/new")
    assert inodes.Renamed().find(str(old), was) == str(new)
    assert inodes.Renamed().find(str(old), replace(was, born_ns=1)) == ""
    monkeypatch.setattr(inodes, "libc", object())  # without statx
    assert inodes.Renamed().find(str(old), stamp(new)) == ""


def test_a_search_lists_each_entry_once_although_its_roots_overlap(files):
    path = files.write("a/file", "text")
    assert [one.path for one in inodes.entries([str(path.parent), str(files.work)])] == [str(path), str(path.parent)]


def node(words):
    return Node(Stamp(0, 0), identity=words)


def test_a_directory_is_shared_if_it_or_one_above_it_on_the_same_volume_is_the_same(files):
    work, gone = str(files.work), str(files.work / "gone")
    volume = identity(work).rpartition(" ")[0]
    assert directories.is_shared(work, {work: node(identity(work))})
    assert directories.is_shared(gone, {gone: node(f"{volume} 1"), work: node(identity(work))})
    assert not directories.is_shared(gone, {gone: node("another-volume 1"), work: node(identity(work))})
    assert not directories.is_shared(gone, {work: node(identity(work))})
    assert not directories.is_shared(work, {work: node(f"{volume} 1")})


@pytest.mark.parametrize(("server", "shared"), [("192.0.2.1", True), ("192.0.2.2", False)])
def test_a_directory_is_shared_with_a_client_of_this_nodes_file_server(files, monkeypatch, server, shared):
    monkeypatch.setattr("omcore.files.volumes.servers", lambda directory: ("192.0.2.1",))
    mounted = Node(Stamp(0, 0), identity=f"nfs {files.work.stat().st_ino}", servers=(server,))
    assert directories.is_shared(str(files.work), {str(files.work): mounted}) == shared


@pytest.mark.parametrize(("error", "holder"), [(errno.EBADF, 0), (errno.ENOLCK, None)])
def test_a_flock_is_looked_for_among_the_record_locks_only_where_nfs_makes_it_one(files, monkeypatch, error, holder):
    def flock(fd, operation):
        raise OSError(error, os.strerror(error))

    path = str(files.write("db", "text"))
    files.program(writes="db", prepare=lambda fd: fcntl.fcntl(fd, fcntl.F_OFD_SETLK, b"\1" + bytes(31)))
    monkeypatch.setattr(fcntl, "flock", flock)
    assert locks.holder(Lock(path, by_flock=True, exclusive=True, start=0, length=0), path) == holder
