"""The source's side of an image stream, inside a transfer worker."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import queue
import socket
import stat
import struct
import time
from typing import Any

from omcore.files.regular_files import open_below
from omcore.shim.ahead.protocol import ROUNDS_SOCKET, STORE
from omcore.transfer.ahead import Ahead
from omcore.transfer.compression import Packer
from omcore.transfer.connect import Lines, to_destination
from omcore.transfer.frames import (
    CHUNK,
    DATA,
    DONE,
    END,
    GROWING,
    GROWN,
    HELLO,
    MANIFEST,
    MAX_EXTRA,
    READY,
    STREAM,
    TO_DEST,
    TO_SOURCE,
    Frames,
    TransferConnection,
    TransferError,
)
from omcore.transfer.image_files import open_directory
from omcore.transfer.outgoing import ALIVE_S, Outgoing
from omcore.transfer.page_server import serve_dump
from omcore.transfer.preallocation import TAKE_S, Ballast
from omcore.transfer.rate import Rate
from omcore.transfer.reports import Progress, Say

_LOOK_S, _LOOK_MOST_S = 0.001, 0.004
"""Polling intervals for a growing image file, chosen to leave the CPU to CRIU."""
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC


def send(task: dict[str, Any], lines: Lines, say: Say) -> None:
    """Send one transfer; `fork_server.py` lists the fields of the task."""
    transfer, secret = bytes.fromhex(task["transfer"]), bytes.fromhex(task["key"])
    with to_destination(task, transfer, secret, say) as connection, contextlib.ExitStack() as kept:
        out = Frames(secret, transfer, TO_DEST)
        link = TransferConnection(connection, out, Frames(secret, transfer, TO_SOURCE), task["stall_s"])
        connection.sendall(transfer + bytes([STREAM]))
        link.send(HELLO)
        ballast = Ballast()
        ballast.take(task["ballast_bytes"], TAKE_S)
        _, other_end = link.receive(READY)
        packer = Packer(task["compress"], bytes(other_end))
        say("connected")
        outgoing = Outgoing(
            link, packer, Rate(task["rate"], time.monotonic()), Progress("source.ship", task["expect_bytes"], say)
        )
        line = lines.get()
        if task["root"] is None:
            directory = open_directory(task["directory"])
            early: dict[str, int] = {}
            if line.get("ahead"):
                pod = _connect_for_rounds(directory)
                os.unlink(ROUNDS_SOCKET, dir_fd=directory)
                ahead = Ahead(kept.enter_context(pod), link, outgoing.send, ballast, say)
                place = None if task["streamed"] else directory
                if size := ahead.run(place, line["within_s"], line["left_s"], line["most_bytes"]):
                    early[STORE] = size
                outgoing.progress = Progress("source.ship", max(0, task["expect_bytes"] - ahead.spared), say)
                line = _next_line(link, lines)
            ballast.drop()  # now the dump takes it
            if task["streamed"]:
                serve_dump(outgoing, directory, lines, say)
                early, line = {}, _next_line(link, lines)
            elif line.get("watch"):
                grown, line = send_growing(outgoing, directory, lines)
                early |= grown
            send_files(outgoing, [(name, open_below(directory, name)) for name in line["files"]], early)
        else:
            directory = os.open(task["root"], os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            send_files(outgoing, [(name, open_below(directory, path)) for name, path in line["files"]], {})
        os.close(directory)  # on failure the worker exits, which closes all its descriptors
        digest = out.digest.digest()
        say("sent", bytes=outgoing.total, digest=digest.hex())
        seal = lines.get()["seal"]
        extra = base64.b64decode(line["extra"] if seal is None else seal)
        if len(extra) > MAX_EXTRA:
            raise TransferError(f"{len(extra)} bytes beside the images; at most {MAX_EXTRA}")
        link.send(END, struct.pack(">Q", outgoing.total) + digest + extra)
        say("sealed")
        link.receive(DONE)
        say("delivered")


def _connect_for_rounds(directory: int) -> socket.socket:
    """Connect to the shim, which listens in the directory of the images."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        connection.connect(f"/proc/self/fd/{directory}/{ROUNDS_SOCKET}")  # its path may be longer than an address
    except OSError as error:
        connection.close()
        raise TransferError(f"cannot connect to the pod for pages: {error.strerror}") from None
    return connection


def _next_line(link: TransferConnection, lines: Lines) -> dict[str, Any]:
    """Wait for the engine's next message, sending keepalives meanwhile."""
    while True:
        try:
            if "stop" not in (line := lines.get(timeout=ALIVE_S)):
                return line
        except queue.Empty:
            link.send(DATA)


def send_growing(outgoing: Outgoing, directory: int, lines: Lines) -> tuple[dict[str, int], dict[str, Any]]:
    """Send the memory images while CRIU still writes them, until the engine reports that the dump is done.

    CRIU only appends, to one pages-N.img after the other.  Return each file's bytes sent, and the engine's message.
    """
    sent: dict[str, int] = {}
    fd, name = -1, ""
    alive = time.monotonic()
    pause = _LOOK_S
    go: dict[str, Any] | None = None
    while True:
        following = _try_open(f"pages-{len(sent) + 1}.img", directory)
        # Check for the next file before reading on: if it exists, this one is complete.
        whole = following >= 0 or go is not None
        moved = 0
        if fd >= 0:
            while count := outgoing.take(fd, CHUNK):
                moved += count
            sent[name] += moved
            if whole:
                outgoing.flush()
                outgoing.link.send(GROWN, struct.pack(">Q", sent[name]))
                os.close(fd)
                fd = -1
        if following >= 0:
            fd, name = following, f"pages-{len(sent) + 1}.img"
            sent[name] = 0
            outgoing.link.send(GROWING, name.encode())
        elif go is not None:
            return sent, go
        if moved or following >= 0:  # a job with many memory files has thousands of these, and some are empty
            alive = time.monotonic()
            pause = _LOOK_S
            continue
        if time.monotonic() - alive > ALIVE_S:
            outgoing.link.send(DATA)
            alive = time.monotonic()
        try:
            go = lines.get(timeout=pause)
        except queue.Empty:
            pause = min(2 * pause, _LOOK_MOST_S)


def _try_open(name: str, directory: int) -> int:
    try:
        return os.open(name, _OPEN, dir_fd=directory)
    except FileNotFoundError:
        return -1


def send_files(outgoing: Outgoing, opened: list[tuple[str, int]], early: dict[str, int]) -> None:
    """Send the `opened` files, except those in `early`, which were sent while CRIU wrote them."""
    left = []
    for name, fd in opened:
        info = os.fstat(fd)
        if not stat.S_ISREG(info.st_mode):
            raise TransferError(f"{name} is not a regular file")
        if name not in early:
            left.append((name, fd, info.st_size))
            continue
        os.close(fd)
        if info.st_size != early[name]:
            raise TransferError(f"{name} was written to after it had been sent")
    if missing := early.keys() - {name for name, _ in opened}:
        raise TransferError(f"{min(missing)} was sent, but is not an image of this job")
    outgoing.progress.known(outgoing.total + sum(size for _, _, size in left))
    outgoing.link.send(MANIFEST, json.dumps([(name, size) for name, _, size in left]).encode())
    for name, fd, size in left:
        while size:
            count = outgoing.take(fd, size)
            if count == 0:
                raise TransferError(f"{name} became shorter while it was sent")
            size -= count
        os.close(fd)
    outgoing.flush()
