"""Both ends of the traffic with which `--net home` is tested and measured: `traffic.py ROLE ARGUMENT...`.

A client prints "up", works until the file STOP exists, and prints its figures as JSON.  Any lost, doubled or changed
byte ends it with an error.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

BLOCK = random.Random(0).randbytes(256 * 1024 - 8)
SECONDS = 120.0
NAME = b"\x02db\x04home\x04test\x00"


def block(number: int) -> bytes:
    """Return the block with this number."""
    return number.to_bytes(8) + BLOCK


def serve(port: str) -> None:
    """Answer all clients, over TCP and UDP, IPv4 and IPv6."""
    listener = socket.create_server(("::", int(port)), family=socket.AF_INET6, dualstack_ipv6=True, backlog=512)
    _answer_datagrams("::", int(port), lambda data: data)
    print("up", flush=True)
    while True:
        threading.Thread(target=_answer, args=listener.accept(), daemon=True).start()


def _answer(peer: socket.socket, who: tuple[str, ...]) -> None:
    with contextlib.suppress(ConnectionError), peer, peer.makefile("rb") as stream:
        for line in stream:
            match line.split():
                case [b"who"]:
                    peer.sendall(who[0].removeprefix("::ffff:").encode() + b"\n")
                case [b"get", count]:
                    for number in range(int(count)):
                        peer.sendall(block(number))
                    return
                case [b"put", pause]:
                    good = 0
                    while stream.read(8 + len(BLOCK)) == block(good):
                        good += 1
                        if pause_s := float(pause):
                            time.sleep(pause_s)
                    print("took", good, flush=True)
                    peer.sendall(b"%d\n" % good)
                    return
                case _:
                    peer.sendall(line)


def _answer_datagrams(host: str, port: int, answer: Callable[[bytes], bytes]) -> None:
    sock = socket.socket(_family(host), socket.SOCK_DGRAM)
    sock.bind((host, port))

    def work() -> None:
        while True:
            data, who = sock.recvfrom(65536)
            sock.sendto(answer(data), who)

    threading.Thread(target=work).start()


def names(host: str, address: str) -> None:
    """Be a name server that knows db.home.test."""

    def answer(query: bytes) -> bytes:
        question = query[12 : query.index(0, 12) + 5]
        found = question == NAME + b"\0\1\0\1"
        head = query[:2] + struct.pack(">HHH4x", 0x8180 if question.startswith(NAME) else 0x8183, 1, found)
        return head + question + found * (struct.pack(">HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address))

    _answer_datagrams(host, 53, answer)
    print("up", flush=True)


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _rounds(stop: str, pause_s: float = 0.0) -> Iterator[int]:
    """Count until one round after STOP has appeared; then print how many there were, and when each long one was."""
    stalls, last = [], time.time()
    began = last
    for number in itertools.count():
        over = os.path.exists(stop)
        yield number
        if not number:
            print("up", flush=True)
        if (now := time.time()) - last > 0.02 + pause_s:
            stalls.append((last, now))
        last = now
        if over:
            print(json.dumps({"rounds": number + 1, "seconds": now - began, "stalls": stalls[-1000:]}), flush=True)
            return
        if pause_s:
            time.sleep(pause_s)


def talk(host: str, port: str, stop: str) -> None:
    """Count, and hear each number back, on one connection."""
    with socket.create_connection((host, int(port)), SECONDS) as sock, sock.makefile("rb") as stream:
        for number in _rounds(stop, 0.005):
            sock.sendall(b"%d\n" % number)
            assert stream.readline() == b"%d\n" % number


def datagrams(host: str, port: str, stop: str) -> None:
    """Count over UDP; a question is repeated, as any program must."""
    with socket.socket(_family(host), socket.SOCK_DGRAM) as sock:
        sock.connect((host, int(port)))
        sock.settimeout(0.3)
        for number in _rounds(stop, 0.005):
            heard = b""
            while heard != b"%d" % number:
                with contextlib.suppress(TimeoutError):
                    sock.send(b"%d" % number)
                    while (heard := sock.recv(100)) != b"%d" % number:
                        pass


def _fetch(host: str, port: str) -> None:
    with socket.create_connection((host, int(port)), SECONDS) as sock, sock.makefile("rb") as stream:
        sock.sendall(b"get 1\n")
        assert stream.read() == block(0)


def call(host: str, port: str, stop: str) -> None:
    """Fetch one block on each of many connections, which the server closes."""
    for _ in _rounds(stop, 0.003):
        _fetch(host, port)


def crowd(host: str, port: str, stop: str) -> None:
    """Do as `call`, but let no caller wait for the one before him."""
    with ThreadPoolExecutor(64) as pool:
        for caller in [pool.submit(_fetch, host, port) for _ in _rounds(stop, 0.03)]:
            caller.result()


def get(host: str, port: str, stop: str, pause_s: str = "0") -> None:
    """Download at full speed.  A pause after each block keeps all buffers full, at little CPU."""
    with socket.create_connection((host, int(port)), SECONDS) as sock, sock.makefile("rb") as stream:
        sock.sendall(b"get %d\n" % 2**40)
        for number in _rounds(stop, float(pause_s)):
            assert int.from_bytes(stream.read(8)) == number
            assert stream.read(len(BLOCK)) == BLOCK


def put(host: str, port: str, stop: str, pause_s: str = "0") -> None:
    """Upload at full speed, or to a server that pauses after each block."""
    with socket.create_connection((host, int(port)), SECONDS) as sock:
        sock.sendall(f"put {pause_s}\n".encode())
        for number in _rounds(stop):
            sock.sendall(block(number))
        sock.shutdown(socket.SHUT_WR)
        assert int(sock.recv(100)) == number + 1


def hand_in(host: str, port: str, stop: str) -> None:
    """Upload two blocks on each of many connections, close that direction, and wait for the receipt."""

    def once(_: int) -> None:
        with socket.create_connection((host, int(port)), SECONDS) as sock:
            sock.sendall(b"put 0\n" + block(0) + block(1))
            sock.shutdown(socket.SHUT_WR)
            assert int(sock.recv(100)) == 2

    with ThreadPoolExecutor(4) as pool:
        for _ in _rounds(stop):
            list(pool.map(once, range(4)))


def who(host: str, port: str) -> None:
    """Print the address from which the server sees us come, or why there is no connection."""
    try:
        with socket.create_connection((host, int(port)), 20) as sock:
            sock.sendall(b"who\n")
            print(sock.recv(100).decode().strip())
    except OSError as error:
        print(type(error).__name__)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
