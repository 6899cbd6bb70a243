"""Unread datagrams that came over loopback are sent again, or lost, but never given to another socket."""

import os
import select
import shutil
import socket
import subprocess

import pytest

from omcore.capture.kinds.descriptors import datagrams


@pytest.fixture
def udp(keep):
    def make(port=0):
        sock = keep(socket.socket(type=socket.SOCK_DGRAM))
        sock.bind(("127.0.0.1", port))
        sock.settimeout(20)
        return sock

    return make


@pytest.fixture
def device():
    if os.geteuid() != 0 or not shutil.which("ip"):
        pytest.skip("a second network device takes root and iproute2")
    subprocess.run(["ip", "link", "add", "second", "type", "bridge"], check=True)
    yield "second"
    subprocess.run(["ip", "link", "delete", "second"], check=True)


def send(sender, receiver, data):
    sender.sendto(data, receiver.getsockname())
    assert select.select([receiver], [], [], 20)[0]


def test_an_unread_datagram_comes_again_from_its_sender(udp, children, keep):
    sender, receiver = udp(), udp()
    send(sender, receiver, b"hello")
    saved = datagrams.look([children.holding(sender, receiver, *keep(socket.socketpair())).pid])
    assert receiver.recv(9) == b"hello"
    datagrams.give(saved)
    assert receiver.recvfrom(9) == (b"hello", sender.getsockname())


def test_a_datagram_is_dropped_if_its_socket_has_turned_to_another_device(udp, children, device):
    sender, receiver = udp(), udp()
    send(sender, receiver, b"hello")
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
    assert datagrams.look([children.holding(sender, receiver).pid]) == []


def test_nothing_is_sent_to_a_port_that_two_sockets_share(udp, children, keep):
    sender, copy, original = udp(), udp(), keep(socket.socket(type=socket.SOCK_DGRAM))
    for sock in (copy, original):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    original.bind(copy.getsockname())
    pid = children.holding(sender, copy).pid
    saved = datagrams.Datagram(*sender.getsockname(), [pid, sender.fileno()], b"saved")
    datagrams.give([datagrams.UnreadDatagrams(pid, copy.fileno(), [saved])])
    sender.sendto(b"later", copy.getsockname())
    assert select.select([copy, original], [], [], 20)[0][0].recv(9) == b"later"


def test_datagrams_for_another_kind_of_socket_are_damage(children, keep):
    stream = keep(socket.socket())
    with pytest.raises(ValueError, match="damaged"):
        datagrams.give([datagrams.UnreadDatagrams(children.holding(stream).pid, stream.fileno(), [])])
