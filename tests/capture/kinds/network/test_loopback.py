"""TCP connections that have both ends in the job are saved and made again, or refused."""

import contextlib
import os
import select
import socket
import struct
from pathlib import Path

import pytest

from omcore.capture import state
from omcore.capture.kinds.network import both_ends, loopback, tcp
from omcore.capture.kinds.network.loopback import InFlux
from omcore.protocol.frames import pack

HOST = f"127.77.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"  # so that other workers do not take its ports


@pytest.fixture
def listener(keep):
    return keep(socket.create_server((HOST, 0)))


@pytest.fixture
def connect(listener, keep):
    return lambda: (keep(socket.create_connection(listener.getsockname())), keep(listener.accept()[0]))


@pytest.fixture
def save(children):
    def saved(*sockets):
        borrowed = loopback.Borrowed()
        try:
            return loopback.save(children.holding(*sockets).tasks, borrowed)
        finally:
            borrowed.give_back()

    return saved


def arrived(sock, event=select.POLLIN):
    watcher = select.poll()
    watcher.register(sock, event)
    assert watcher.poll(20_000)


def reset(sock):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("2i", 1, 0))
    sock.close()


def finish(near, far):
    for sock in (far, near):
        sock.shutdown(socket.SHUT_WR)
    for sock in (far, near):
        arrived(sock, select.POLLHUP)


def test_both_ends_are_saved_with_their_unread_bytes_which_stay(connect, save):
    near, far = connect()
    far.send(b"unread")
    (pair,) = save(near, far)
    assert {end.fd: end.unread for end in (pair.first, pair.second)} == {near.fileno(): b"unread", far.fileno(): b""}
    assert near.recv(9) == b"unread"


def test_a_connection_with_one_end_outside_the_job_is_refused(connect, save):
    with pytest.raises(ValueError, match="leads out of the job"):
        save(connect()[0])


def test_a_connection_that_is_being_opened_is_refused_for_now(listener, keep, save):
    listener.setsockopt(*loopback.least_hops(listener)[0], loopback.NEVER_MET)
    (caller := keep(socket.socket())).setblocking(False)
    caller.connect_ex(listener.getsockname())
    with pytest.raises(InFlux, match="being opened or closed"):
        save(caller)


def test_a_connection_that_closes_while_it_is_saved_is_refused_for_now(connect, save, monkeypatch):
    ends = connect()
    monkeypatch.setattr(loopback, "_settle", lambda sockets: finish(*ends))
    with pytest.raises(InFlux, match="being opened or closed"):
        save(*ends)


def test_urgent_data_is_refused(connect, save):
    near, far = connect()
    far.send(b"!", socket.MSG_OOB)
    with pytest.raises(ValueError, match="urgent data"):
        save(near, far)


def test_more_unread_bytes_than_a_new_connection_takes_are_refused(connect, save, monkeypatch):
    monkeypatch.setattr(loopback, "MOST_UNREAD", 5)
    near, far = connect()
    far.send(b"unread")
    with pytest.raises(InFlux, match="too much unread data"):
        save(near, far)


def test_bytes_that_cannot_be_delivered_are_refused(connect, save, monkeypatch):
    monkeypatch.setattr(loopback, "_SETTLES_S", 0)
    near, far = connect()
    far.send(bytes(1 << 23), socket.MSG_DONTWAIT)
    with pytest.raises(InFlux, match="too much unread data"):
        save(near, far)


def test_bytes_that_arrive_in_a_silenced_connection_are_noticed(connect, children):
    near, far = connect()
    tasks, silenced = children.holding(near, far).tasks, both_ends.SilencedConnections()
    silenced.begin(found := tcp.connections(tasks))
    silenced.check(found)
    far.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, loopback.NEVER_MET)
    far.send(b"x")
    arrived(near)
    with pytest.raises(InFlux, match="data flowed"):
        silenced.check(found)


def test_a_reset_that_the_job_has_not_read_is_refused_for_now(connect, children):
    near, far = connect()
    reset(far)
    arrived(near)
    with pytest.raises(InFlux, match="not yet read why"):
        loopback.save_finished(tcp.finished(children.holding(near).tasks))


def test_a_finished_connection_is_saved_unless_the_job_has_opened_another(connect, children):
    near, far = connect()
    far.send(b"rest")
    finish(near, far)
    alone, with_open = children.holding(near).tasks, children.holding(near, *connect()).tasks
    ((end,),) = state._finished_connections(alone, {"tcp": ""})["loopback"]
    assert (end[1], end[-1]) == (near.fileno(), b"rest")
    assert state._finished_connections(alone, {"tcp": "close"}) == {"loopback": [[end]]}
    assert state._finished_connections(alone, {"tcp": "keep"}) == {}
    with pytest.raises(InFlux, match="just opened"):
        state._finished_connections(with_open, {"tcp": ""})


class Copy:
    """A process with two sockets as CRIU restores them, and a free port for each."""

    def __init__(self, children, keep):
        self.sockets = keep((socket.socket(), socket.socket()))
        with socket.create_server((HOST, 0)) as first, socket.create_server((HOST, 0)) as second:
            self.ports = [first.getsockname()[1], second.getsockname()[1]]
        self.child = children.holding(*self.sockets)

    def end(self, index, data=b"", port=None):
        return [
            self.child.pid,
            self.sockets[index].fileno(),
            HOST,
            self.ports[index] if port is None else port,
            0,
            0,
            data,
        ]

    def restore(self, *pairs):
        """Restore finished connections, and pairs of which no end is shut down."""
        saved = {"loopback": [[*pair, [0, 0]] if pair[1:] else pair for pair in pairs]}
        connections = loopback.ENTRY.read(saved)
        assert pack(loopback.as_stored(connections)) == pack(saved["loopback"])
        loopback.restore(self.child.tasks, connections)


@pytest.fixture
def copy(children, keep):
    return Copy(children, keep)


def test_both_ends_are_connected_again_with_their_unread_bytes(copy):
    copy.restore([copy.end(0, b"one"), copy.end(1, b"two")])
    assert [(sock.getsockname()[1], sock.recv(9)) for sock in copy.sockets] == [
        (copy.ports[0], b"one"),
        (copy.ports[1], b"two"),
    ]


def test_a_finished_connection_gives_its_rest_and_then_its_end(copy):
    copy.restore([copy.end(0, b"rest")])
    assert [copy.sockets[0].recv(9) for _ in range(2)] == [b"rest", b""]


def test_a_connection_that_a_move_has_closed_reports_a_reset_even_after_the_next(copy):
    closed, unused = copy.sockets
    with contextlib.suppress(OSError):
        closed.shutdown(socket.SHUT_RDWR)
    copy.restore()
    assert loopback.save_finished(tcp.finished(copy.child.tasks)) == []
    with pytest.raises(ConnectionResetError):
        closed.recv(1)
    assert unused.getsockname()[1] == 0


@pytest.mark.parametrize("port", [0, 1 << 16])
def test_an_end_without_a_proper_port_is_refused(copy, port):
    with pytest.raises(ValueError, match="in the image leads out of the job"):
        copy.restore([copy.end(0, port=port), copy.end(1)])


def test_a_connection_whose_ports_are_both_taken_is_refused(copy, keep):
    for port in copy.ports:
        keep(socket.create_server((HOST, port)))
    with pytest.raises(ValueError, match="of a TCP connection inside it: Address already in use"):
        copy.restore([copy.end(0), copy.end(1)])


def test_a_connection_does_not_come_back_under_another_port(copy, keep):
    lowest = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    taken = keep(socket.socket())
    for port in range(lowest - 1, 1024, -1):
        with contextlib.suppress(OSError):
            taken.bind((HOST, port))
            break
    else:
        pytest.skip("no port outside the kernel's range")
    with pytest.raises(ValueError, match=f"port {port} of a TCP connection"):
        copy.restore([copy.end(0, port=port), copy.end(1)])


def test_unread_bytes_that_do_not_fit_are_refused(copy):
    copy.sockets[1].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    with pytest.raises(ValueError, match="does not fit"):
        copy.restore([copy.end(0, bytes(1 << 20)), copy.end(1)])
