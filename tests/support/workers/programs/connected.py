"""connected.py unix|tcp|six SCENE: a parent and its child talk over a connection, and check every byte."""

import os
import random
import select
import signal
import socket
import sys
import threading
import time


def pair(kind):
    if kind == "unix":
        return socket.socketpair()
    host, family = ("::1", socket.AF_INET6) if kind == "six" else ("127.0.0.1", socket.AF_INET)
    with socket.create_server((host, 0), family=family) as listener:
        return socket.create_connection(listener.getsockname()[:2]), listener.accept()[0]


def leave():
    while not os.path.exists("/run/omview/shared"):
        pass


def echo(child, sock):
    """Both directions have unread bytes nearly all the time."""
    if child:
        edges.register(sock, select.EPOLLIN | select.EPOLLET)
        while edges.poll():
            try:
                while data := sock.recv(3001, socket.MSG_DONTWAIT):
                    sock.sendall(data)
                    os.write(1, b"away %d\n" % os.getpid() * (os.path.exists("/run/omview/shared")))
                    time.sleep(0.005)
                return
            except BlockingIOError:
                continue
    room, sent = threading.Semaphore(10), []

    def send():
        while room.acquire() and not os.path.exists("stop"):
            sent.append(data := random.randbytes(5000))
            sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)

    threading.Thread(target=send, daemon=True).start()
    with sock.makefile("rb") as reader:
        while data := reader.read(5000):
            assert data == sent.pop(0)
            room.release()
    assert not sent


def last_words(child, sock):
    """The child ends at once after a write that is larger than all buffers."""
    data = random.Random(1).randbytes(12_000_000)
    if child:
        leave()
        sock.sendall(data)
        return
    got = bytearray()
    while piece := sock.recv(50_000):
        got += piece
        time.sleep(0.005)
    assert got == data


def ended_first(child, sock):
    if child:
        leave()
        sock.sendall(b"result")
    else:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
        assert sock.recv(9, socket.MSG_DONTWAIT) == b"result"


def told_to_end(child, sock):
    if child:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        leave()
        sock.sendall(b"w")
        signal.sigwait([signal.SIGUSR1])
    elif sock.recv(1):
        print("waits")
    ended_first(child, sock)


def child_closes(child, sock, closer=True):
    if child:
        leave()
        sock.sendall(b"x")
    else:
        sock.recv(1)
    if child == closer:
        sock.close()
        while not os.path.exists("seen"):
            time.sleep(0.01)
        return
    assert sock.recv(9) == b""
    try:
        while True:
            sock.send(b"x")
    except ConnectionError:
        open("seen", "w").close()


def parent_closes(child, sock):
    child_closes(child, sock, closer=False)


ends = pair(sys.argv[1])
pid = os.fork()
ends[bool(pid)].close()
edges = select.epoll()
if pid:
    ends[0].recv(1)  # by now each has only its own end
    os.write(1, b"worker %d\n" % pid)
else:
    ends[1].sendall(b"r")
globals()[sys.argv[2]](not pid, ends[not pid])
if not pid:
    os._exit(7)
assert os.wait()[1] == 7 << 8
print("exact")
