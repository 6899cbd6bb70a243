"""Moves of jobs that fill their hosts, for `make bench-migrate`.  It needs the right to limit a lab's memory."""

from __future__ import annotations

import json
import mmap
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PROGRAMS, PYTHON, Hosts, Unavailable, gaps, hosts, wait_for, wait_for_gaps
from tools.bench.programs.holder import busy_s

LAB = "bench-large"
HOST_MIB, IDLE_MIB = 2048, 4096
HOLDER = (PYTHON, str(PROGRAMS / "holder.py"))
AS_CHILD = ("sh", "-c", '"$@"; echo ended', "-")
_CHUNK = 256 << 10
_USAGE = ("memory.current", "memory.usage_in_bytes")


def _omview(made: Hosts, *words: str) -> str:
    return made.on("node1", OMVIEW, *words)


def _start(made: Hosts, name: str, mib: int, *options: str, before: tuple[str, ...] = ()) -> str:
    """Start a holder, and return its PID in the job."""
    _omview(made, "run", "-d", "--name", name, "--", *before, *HOLDER, str(mib), *options)
    wait_for(lambda: "READY" in _omview(made, "logs", name), 300)
    return _omview(made, "logs", name).split()[1]


def _used_mib(made: Hosts) -> list[float]:
    """Return the memory of each host."""
    files = [Path(group, name) for host in made.status.hosts for group in host.cgroup for name in _USAGE]
    if not (used := [int(file.read_text()) / (1 << 20) for file in files if file.exists()]):
        raise Unavailable("this user cannot limit the memory of a lab's hosts")
    return used


def _measure(made: Hosts, source: int, mib: int, *words: str) -> tuple[float, float, float]:
    """Give a command that moves a job; return the extra MiB at its source and destination, and CPU seconds per GiB."""
    time.sleep(3.0)  # until both nodes have measured their free memory
    samples = [_used_mib(made)]
    began = busy_s() - time.process_time()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(_omview, made, *words)
        deadline = time.monotonic() + 300
        while not command.done() or samples[-1][source] > samples[0][source] - 0.95 * mib:
            if command.done() and (command.exception() or time.monotonic() > deadline):
                raise SystemExit(f"the job has not moved: {command.result()}")
            time.sleep(0.02)
            samples.append(_used_mib(made))
    cpu_s = busy_s() - time.process_time() - began
    grown = [max(sample[host] for sample in samples) - samples[0][host] for host in (source, 1 - source)]
    return grown[0], grown[1] - mib, cpu_s * 1024 / mib


def _extra(what: str, mib: int, moves: list[tuple[float, float, float]]) -> Number:
    source, destination, _ = map(max, zip(*moves, strict=True))
    why = f"64 MiB and 2 %; source {source:.0f}, destination {destination:.0f}; bare CRIU stores {mib} on each"
    return Number(f"extra memory, {what}", max(source, destination), 64 + 0.02 * mib, "MiB", why, noise=16.0)


def floor_s(mib: int) -> float:
    """Return the CPU seconds per GiB of encrypting memory, sending it, decrypting it into new pages and freeing it."""
    original, copy = (mmap.mmap(-1, mib << 20, mmap.MAP_PRIVATE) for _ in range(2))
    places, cipher = range(0, mib << 20, _CHUNK), AESGCM(bytes(32))
    plain, sealed, received, opened = (bytearray(_CHUNK + tag) for tag in (0, 16, 16, 0))
    for _ in places:
        original.write(plain)
    time.sleep(3.0)  # as before a move: a virtual machine returns free memory to its host meanwhile

    def send(address: tuple[str, int]) -> None:
        with socket.create_connection(address) as line, original, memoryview(original) as pages:
            for at in places:
                memoryview(plain)[:] = pages[at : at + _CHUNK]
                cipher.encrypt_into(bytes(12), plain, b"", sealed)
                line.sendall(sealed)

    began = time.process_time()
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        pool.submit(send, server.getsockname())
        with server.accept()[0] as line:
            for _ in places:
                line.recv_into(received, len(received), socket.MSG_WAITALL)
                cipher.decrypt_into(bytes(12), received, b"", opened)
                copy.write(opened)
    return (time.process_time() - began) * 1024 / mib


def _whole(room: Path) -> Iterator[Number]:
    mib = HOST_MIB * 85 // 100
    moves, floors = [], []
    with hosts(LAB, 2, memory_bytes=HOST_MIB << 20) as made:
        _start(made, "big", mib, "--lock", str(room / "lock"))
        for count, node in enumerate(("node2", "home", "node2")):
            floors.append(floor_s(mib))
            moves.append(_measure(made, count % 2, mib, "migrate", "big", node))
        yield _extra("85 % with a lock", mib, moves)
        yield _extra("85 % by a drain", mib, [_measure(made, 1, mib, "drain", "node2")])
    ours, floor = statistics.median(move[2] for move in moves), statistics.median(floors)
    why = f"twice the floor ({floor:.2f}); it is {ours / floor:.2f} x, n={len(moves)}"
    yield Number("CPU of both ends", ours, 2 * floor, "s/GiB", why)


def _child() -> Number:
    mib = HOST_MIB * 60 // 100
    with hosts(LAB, 2, memory_bytes=HOST_MIB << 20) as made:
        pid = _start(made, "big", mib, before=AS_CHILD)
        return _extra("a child of 60 %", mib, [_measure(made, 0, mib, "migrate", f"big/{pid}", "node2")])


def _balanced() -> Iterator[Number]:
    mib = HOST_MIB * 70 // 100
    with hosts(LAB, 2, memory_bytes=HOST_MIB << 20) as made:
        _start(made, "big", mib)
        _start(made, "other", HOST_MIB * 19 // 100)
        _omview(made, "lock", "other")
        full = 100 * _used_mib(made)[0] / HOST_MIB
        yield _extra("70 % by the balancer", mib, [_measure(made, 0, mib, "node", "all", "balance", "on")])
        running = sum(job["state"] == "running" for job in json.loads(_omview(made, "jobs", "--json")))
        yield Number("  jobs killed meanwhile", 2 - running, 0, "jobs", f"the source was {full:.0f} % full")


def _forked() -> Number:
    with hosts(LAB, 2, memory_bytes=12 << 30) as made:
        empty = _used_mib(made)
        _start(made, "big", 1024, "--forks", "3")
        before = _used_mib(made)[0] - empty[0]
        _measure(made, 0, 1024, "migrate", "big", "node2")
        time.sleep(5.0)  # the images are deleted meanwhile
        after = _used_mib(made)[1] - empty[1]
    return Number("1 GiB and three forks, moved", after, 1.1 * before, "MiB", f"{before:.0f} MiB before the move")


def _idle(room: Path) -> Iterator[Number]:
    with hosts(LAB, 2) as made:
        made.bare_hop(0, [made.start_bare(log := room / "bare.log", str(IDLE_MIB))])
        wait_for_gaps(log.read_text, 1)
        (bare_s,) = gaps(log.read_text())
    with hosts(LAB, 2) as made:
        _start(made, "big", IDLE_MIB)
        _omview(made, "migrate", "big", "node2")
        wait_for_gaps(lambda: _omview(made, "logs", "big"), 1)
        frozen_s, cpu_s = map(float, _omview(made, "logs", "big").split()[-2:])
    why = "each page is copied once in the freeze"
    yield Number("CPU in the freeze, copied ahead", cpu_s * 1024 / IDLE_MIB, None, "s/GiB", why)
    why = f"a tenth of bare CRIU ({bare_s:.2f} s); it is {frozen_s / bare_s:.2f} x"
    yield Number(f"freeze, {IDLE_MIB} MiB copied ahead", frozen_s, bare_s / 10, "s", why, rival=("bare CRIU", bare_s))


def large() -> Iterator[Number]:
    """Measure all of it."""
    with tempfile.TemporaryDirectory(dir=Path.home()) as room:
        yield from _whole(Path(room))
        yield _child()
        yield from _balanced()
        yield _forked()
        if os.geteuid():
            print("The freeze is not measured, because its reference, bare CRIU, needs root.")
        else:
            yield from _idle(Path(room))
