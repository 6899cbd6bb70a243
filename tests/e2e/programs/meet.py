"""Runs each line of its input, and prints its value or its error.  The tests of returns use it as job and as peer."""

import ctypes
import errno
import fcntl
import mmap
import os
import socket
import sys

libc = ctypes.CDLL(None, use_errno=True)
kept = []


def socket_for(address, kind):
    is_port = isinstance(address, int)
    kept.append(sock := socket.socket(socket.AF_INET if is_port else socket.AF_UNIX, kind))
    return sock, ("127.0.0.1", address) if is_port else address


def listen(address, kind=socket.SOCK_STREAM):
    sock, place = socket_for(address, kind)
    sock.bind(place)
    if kind == socket.SOCK_STREAM:
        sock.listen(1000)
    return sock


def send(address, kind=socket.SOCK_STREAM):
    sock, place = socket_for(address, kind)
    with sock:
        if kind == socket.SOCK_DGRAM:
            return sock.sendto(b"42", place)
        sock.connect(place)
        return sock.send(b"42")


def receive(sock):
    return (sock if sock.type == socket.SOCK_DGRAM else sock.accept()[0]).recv(9)


def lock(directory, how=fcntl.LOCK_EX):
    fcntl.flock(os.open(directory, os.O_RDONLY), how)
    return "locked"


def watch(path):
    if libc.inotify_add_watch(fd := libc.inotify_init(), path.encode(), 0x100) < 0:
        raise OSError(ctypes.get_errno(), "no watch")
    return fd


def created(watching):
    return os.read(watching, 4096)[16:].rstrip(b"\0")


def mapped(path, flags=0):
    fd = os.open(path, os.O_RDWR | flags)
    if flags & os.O_CREAT:
        os.ftruncate(fd, 4096)
    return mmap.mmap(fd, 4096)


def count(memory, place):
    memory[place] += 1


def appears(name):
    while not os.path.exists(name):
        os.sched_yield()


def node():
    return socket.gethostname()


for line in sys.stdin:
    try:
        value = eval(line)  # noqa: S307  # the test has written it
    except OSError as error:
        value = errno.errorcode[error.errno]
    print(value.decode() if isinstance(value, bytes) else value, flush=True)
