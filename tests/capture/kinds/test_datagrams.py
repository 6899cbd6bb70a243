"""Looking at unread datagrams takes nothing from the original, and nobody else is sent one."""

import os
import select
import socket

import pytest

from omcore.capture.kinds.descriptors import datagrams

pytestmark = pytest.mark.io


@pytest.fixture
def sock():
    with socket.socket(type=socket.SOCK_DGRAM) as made:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(("127.0.0.1", 0))
        made.sendto(b"unread", made.getsockname())
        assert select.select([made], [], [], 30)[0]
        made.setblocking(False)
        yield made


def saved(sock):
    return [row for row in datagrams.look([os.getpid()]) if row.fd == sock.fileno()]


def test_a_pending_error_stays_with_the_original(sock):
    sock.connect(("127.0.0.2", sock.getsockname()[1]))
    sock.send(b"to nobody")
    watcher = select.poll()
    watcher.register(sock, select.POLLERR)
    assert watcher.poll(30_000)
    assert saved(sock) == []
    with pytest.raises(ConnectionRefusedError):
        sock.recv(9)
    assert sock.recv(9) == b"unread"


def test_another_socket_on_the_same_port_gets_nothing(sock):
    rows = saved(sock)
    assert sock.recv(9) == b"unread"
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(sock.getsockname())
        datagrams.give(rows)
        assert select.select([sock, other], [], [], 0)[0] == []
    datagrams.give(rows)
    sock.settimeout(30)
    assert sock.recvfrom(9) == (b"unread", sock.getsockname())


def test_a_sender_gets_no_error_where_the_receiver_has_chosen_another_peer(sock):
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.connect(sock.getsockname())
        sender.send(b"early")
        sock.connect(sock.getsockname())
        rows = saved(sock)
        assert [sock.recv(9), sock.recv(9)] == [b"unread", b"early"]
        datagrams.give(rows)
        assert sender.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
        assert sock.recv(9) == b"unread"
