"""The calls for which a worker must return to its job's node."""

import os
import socket
import struct

import pytest

from omcore.shim.trapped.distant import Distant
from tests.shim.kit import ON_X86
from tests.shim.trapped.kit import HERE, Trap, opened

pytestmark = ON_X86


def unix(name):
    return struct.pack("H", socket.AF_UNIX) + name


def loopback(port):
    return struct.pack("H", socket.AF_INET) + port.to_bytes(2, "big") + socket.inet_aton("127.0.0.1") + bytes(8)


@pytest.fixture
def need(space, places):
    def ask(*call, fds=()):
        return Distant().need(Trap(space, cwd=places, pass_fds=fds).at(*call)).removeprefix(f"{places}/")

    return ask


@pytest.mark.parametrize(
    ("call", "needed"),
    [
        ((999,), "system call 999"),
        (("open", "net/file", os.O_WRONLY | os.O_APPEND), "net/file"),
        (("openat", HERE, "net/file", os.O_RDWR), ""),
        (("openat", HERE, "net/fifo", os.O_RDWR), "net/fifo"),
        (("openat2", HERE, "net/file", struct.pack("Q", os.O_APPEND)), "net/file"),
        (("open", "local/file", os.O_WRONLY | os.O_APPEND), ""),
        (("open", 8, os.O_RDONLY), ""),
        (("open", 8, os.O_RDWR), "a call of open() whose arguments cannot be read"),
        (("mknod", "net/new", 0o10600), "net/new"),
        (("inotify_add_watch", 0, "net/file", 2), "net/file"),
        (("unlink", "net/file"), ""),
        (("unshare", 0x10000000), "a container"),
        (("clone3", struct.pack("Q56x", 0x10020000), 64), "a container"),
        (("clone3", struct.pack("Q56x", 0x3D0F00), 64), ""),
    ],
)
def test_a_call_on_a_path(need, places, call, needed):
    os.mkfifo(places / "net/fifo")
    assert need(*call) == needed


@pytest.mark.parametrize(
    ("name", "path", "returns"),
    [
        ("fcntl", "net", True),
        ("fcntl", "live", False),
        ("mmap", "net", True),
        ("mmap", "live", True),
        ("mmap", "local", False),
    ],
)
def test_a_call_on_a_descriptor(need, stack, places, name, path, returns):
    fd = opened(stack, places / path / "file", os.O_RDWR)
    arguments = (fd, 4, os.O_APPEND) if name == "fcntl" else (0, 4096, 3, 1, fd)
    assert need(name, *arguments, fds=[fd]) == (f"{path}/file" if returns else "")


@pytest.mark.parametrize(("flags", "needed"), [(os.O_RDWR, "live/file"), (os.O_WRONLY, "")])
def test_deleting_a_temporary_file_that_may_still_be_mapped(need, stack, places, flags, needed):
    assert need("unlink", "live/file", fds=[opened(stack, places / "live/file", flags)]) == needed


@pytest.mark.parametrize(
    ("name", "kind", "address", "needed"),
    [
        ("connect", socket.SOCK_STREAM, loopback(8080), "port 8080 of 127.0.0.1"),
        ("connect", socket.SOCK_DGRAM, loopback(53), ""),
        ("connect", socket.SOCK_STREAM, unix(b"\0bus"), "the socket @bus"),
        ("connect", socket.SOCK_STREAM, unix(b"local/sock"), "local/sock"),
        ("connect", socket.SOCK_STREAM, unix(b"live/sock"), ""),
        ("bind", socket.SOCK_DGRAM, struct.pack("H10x", socket.AF_NETLINK), ""),
        ("bind", socket.SOCK_STREAM, loopback(0), ""),
        ("bind", socket.SOCK_DGRAM, loopback(0), "a port"),
        ("listen", socket.SOCK_STREAM, b"", "a port"),
    ],
)
def test_a_call_on_a_socket(need, name, kind, address, needed):
    with socket.socket(socket.AF_INET, kind) as sock:
        assert need(name, sock.fileno(), address, len(address), fds=[sock.fileno()]) == needed
