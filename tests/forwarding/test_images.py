"""How the images of a worker are edited, so that CRIU restores its server's files and unconnected sockets."""

import os
import socket
import struct

import pytest

from omcore.capture import criu_images, image_entries, pod_processes
from omcore.capture.criu_fields import FileEntry, Remap
from omcore.capture.kinds.network import tcp
from omcore.capture.protobuf import message
from omcore.capture.temp_files.home_search import SERVED
from omcore.forwarding import images, sockets
from omcore.forwarding.worker_state import LeavingSocket, SavedSocket
from tests.forwarding.bench import Bench

# Field numbers are those of CRIU's images/*.proto.
NAME, INODE, STATE, FLAGS, PEER, SHUTDOWN = 6, 2, 4, 6, 8, 12


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


def dump(bench, **files):
    """Write these images; return their directory."""
    directory = os.open(bench.path, os.O_RDONLY)
    for name, entries in files.items():
        encoded = (struct.pack("<I", len(data)) + data for data in (message(entry.items()) for entry in entries))
        criu_images.write(directory, f"{name.replace('_', '-')}.img", bytes(8) + b"".join(encoded))
    return directory


def regular(number, path):
    return {1: 1, 2: number, 3: message([(1, number), (NAME, os.fsencode(path))])}


def regular_files(directory):
    return {file.id: file.regular for file in image_entries.read(directory, FileEntry)}


def test_only_a_forwarded_file_is_restored_from_the_server(bench):
    shared, own = (os.open(path, os.O_RDWR | os.O_CREAT) for path in (bench.view / "a", bench.path / "b"))
    os.write(shared, b"12345")
    pid = bench.child(shared, own)
    directory = dump(
        bench,
        files=[regular(1, bench.view / "a"), regular(2, bench.path / "b")],
        fdinfo_1=[{1: 1, 3: 1, 4: shared}, {1: 2, 3: 1, 4: own}],
        **{f"ids_{pid}": [{2: 1}]},
    )
    before = regular_files(directory)
    assert images.redirect(directory, [pid], lambda pid, fd, *_: 16 if fd == shared else None, None) == []
    after = regular_files(directory)
    assert (after[1].name, after[1].position, after[2]) == (f"{SERVED}/16".encode(), 5, before[2])


def test_deleted_temporary_files_are_made_again_in_run_unless_the_deputy_writes_them(bench):
    paths = [bench.view / "scratch", bench.view / "output", "/home/own"]
    files = [regular(number, path) for number, path in enumerate(paths)]
    directory = dump(bench, files=files, remap_fpath=[{1: number} for number in range(3)])
    images.redirect(directory, [], None, None, carried=[str(paths[1])[1:]])
    names = [file.path for file in regular_files(directory).values()]
    assert names == ["/run/scratch", str(paths[1]), "/home/own"]
    assert [remap.file_id for remap in image_entries.read(directory, Remap)] == [0, 2]


def unix(inode, **fields):
    about = {INODE: inode, STATE: 1, FLAGS: fields.get("external", 0), PEER: 99, SHUTDOWN: fields.get("shutdown", 0)}
    return {1: 5, 2: inode, 16: message(about.items())}


def inode_of(sock):
    return os.fstat(sock.fileno()).st_ino


def test_a_relayed_socket_is_restored_unconnected_and_its_peer_not_at_all(bench):
    sock, _ = bench.pair()
    pid, inode = bench.child(sock), inode_of(sock)
    directory = dump(bench, files=[unix(inode), unix(99, external=1), unix(98)])
    assert sockets.disconnect(directory, [pid], [LeavingSocket(inode, 9, b"in", b"out")]) == [
        SavedSocket(pid, sock.fileno(), 9, b"in", b"out")
    ]
    found = [file.unix_socket for file in image_entries.read(directory, FileEntry)]
    assert [(one.inode, one.state, one.peer) for one in found] == [(inode, tcp.CLOSED, 0), (98, 1, 99)]


def test_the_images_of_a_worker_without_relays_are_left_alone(bench):
    directory = dump(bench, files=[unix(99, external=1)])
    assert sockets.disconnect(directory, [], []) == []
    assert len(image_entries.read(directory, FileEntry)) == 1


@pytest.mark.parametrize(("is_open", "shutdown"), [(False, 0), (True, 1)])
def test_a_connection_that_is_closing_refuses_the_move(bench, is_open, shutdown):
    sock, _ = bench.pair()
    pid, directory = bench.child(*[sock] * is_open), dump(bench, files=[unix(inode_of(sock), shutdown=shutdown)])
    with pytest.raises(ValueError, match="half closed"):
        sockets.disconnect(directory, [pid], [LeavingSocket(inode_of(sock), 9)])


def test_tcp_is_relayed_only_if_every_connection_leads_to_the_job(bench):
    listener = bench.enter_context(socket.create_server(("127.0.0.1", 0)))
    both = [bench.enter_context(socket.create_connection(listener.getsockname())) for _ in range(2)]
    pid, directory = bench.child(*both), dump(bench, files=[])
    if (borrowed := pod_processes.borrow(pid, 0)) < 0:
        pytest.skip("pidfd_getfd() is not allowed here")
    os.close(borrowed)
    with pytest.raises(ValueError, match="both with its job and with others"):
        sockets.disconnect(directory, [pid], [LeavingSocket(inode_of(both[0]), 9)])


def test_a_restored_socket_is_not_joined_with_another_caller(bench):
    class Overtaken(socket.socket):
        def connect(self, address):
            bench.enter_context(socket.create_connection(address))
            super().connect(address)

    with Overtaken() as sock, socket.socket() as listener, pytest.raises(ValueError, match="another program"):
        sockets._connect_tcp(sock, listener)
