"""A hop with nothing but CRIU: the reference that `make bench` and `make bench-migrate` compare omview's hop with.

bare_hop.py send ADDRESS DIR PID...     dump each process, send its images, end it; all PIDs at once
bare_hop.py receive ADDRESS DIR COUNT   wait for the images of so many processes, restore each

Each end runs inside its host. As fast as it can be done by hand: from tmpfs to tmpfs, sendfile out and one big buffer
in, a connection made before the freeze; no check, no encryption, no order kept safe. DIR must lie on a tmpfs.
Prints "BEGIN seconds" before the first dump and "END seconds" after the last restore, by the wall clock.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time

from omcore.host.criu import find_criu

PORT = 47123
BUFFER = 1 << 20
HEADER = struct.Struct(">I")


def find() -> tuple[str, ...]:
    """How to run CRIU; looked for before the program is frozen."""
    found = find_criu()
    if found is None:
        raise SystemExit("no CRIU: make criu")
    return found.command


def criu(command: tuple[str, ...], verb: str, images: str, *more: str) -> None:
    """Run one CRIU; its log is the error."""
    done = subprocess.run(
        [*command, verb, "-D", images, "-o", f"{verb}.log", "--manage-cgroups=ignore", *more],
        stdin=subprocess.DEVNULL,
        check=False,
    )
    if done.returncode:
        with open(f"{images}/{verb}.log", errors="replace") as log:
            sys.stderr.write("".join(log.readlines()[-10:]))
        os._exit(1)  # from a thread, too


def fresh(images: str) -> str:
    """An empty directory."""
    shutil.rmtree(images, ignore_errors=True)
    os.makedirs(images)
    return images


def send_one(command: tuple[str, ...], line: socket.socket, images: str, pid: str) -> None:
    """Dump, ship; CRIU ends the process it has dumped."""
    criu(command, "dump", images, "-t", pid)
    ship(line, images)


def ship(line: socket.socket, images: str) -> None:
    """Send all files of a directory."""
    sizes = [(entry.name, entry.stat().st_size) for entry in os.scandir(images)]
    header = json.dumps(sizes).encode()
    line.sendall(HEADER.pack(len(header)) + header)
    for name, _ in sizes:
        with open(f"{images}/{name}", "rb") as file:
            line.sendfile(file)


def receive_one(command: tuple[str, ...], line: socket.socket, images: str) -> None:
    """Take the images, restore, leave the process running."""
    take(line, images)
    criu(command, "restore", images, "-d")


def take(line: socket.socket, images: str) -> None:
    """Receive them."""
    buffer = memoryview(bytearray(BUFFER))
    (length,) = HEADER.unpack(line.recv(HEADER.size, socket.MSG_WAITALL))
    for name, left in json.loads(line.recv(length, socket.MSG_WAITALL)):
        with open(f"{images}/{name}", "wb", buffering=0) as file:
            while left:
                count = line.recv_into(buffer[: min(left, BUFFER)], 0, socket.MSG_WAITALL)
                file.write(buffer[:count])
                left -= count


def at_once(work: list[threading.Thread]) -> None:
    """Run them all and wait."""
    for thread in work:
        thread.start()
    for thread in work:
        thread.join()


def send(address: str, images: str, pids: list[str]) -> None:
    """Everything this end does."""
    command = find()
    lines = [socket.create_connection((address, PORT), timeout=20) for _ in pids]
    places = [fresh(f"{images}-{pid}") for pid in pids]
    for line in lines:
        line.settimeout(None)
    print(f"BEGIN {time.time()}", flush=True)
    at_once(
        [
            threading.Thread(target=send_one, args=(command, line, place, pid))
            for line, place, pid in zip(lines, places, pids, strict=True)
        ]
    )
    for place in places:
        shutil.rmtree(place)


def receive(address: str, images: str, count: int) -> None:
    """Everything that end does."""
    command = find()
    places = [fresh(f"{images}-{number}") for number in range(count)]
    with socket.create_server((address, PORT), backlog=count) as server:
        print("LISTENING", flush=True)
        lines = [server.accept()[0] for _ in places]
    at_once(
        [
            threading.Thread(target=receive_one, args=(command, line, place))
            for line, place in zip(lines, places, strict=True)
        ]
    )
    print(f"END {time.time()}", flush=True)
    for place in places:
        shutil.rmtree(place)


if __name__ == "__main__":
    match sys.argv[1]:
        case "send":
            send(sys.argv[2], sys.argv[3], sys.argv[4:])
        case _:
            receive(sys.argv[2], sys.argv[3], int(sys.argv[4]))
