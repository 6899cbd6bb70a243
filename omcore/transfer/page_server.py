"""Is the page server of a dumping CRIU, so that the source stores no page.  Runs inside its transfer worker.

CRIU can write only as fast as the pages are sent.  It waits for our answer to its last command, so the socket, whose
pages are still the job's own, is empty before the shim changes the job.
"""

from __future__ import annotations

import os
import select
import socket
import struct

from omcore.capture.kinds.memory import page_images
from omcore.transfer.connect import Lines, listen_for_pod
from omcore.transfer.frames import DATA, GROWING, GROWN, TransferError
from omcore.transfer.outgoing import ALIVE_S, Outgoing
from omcore.transfer.reports import Say

_COMMAND = struct.Struct("<HH4xQQQ")  # what, flags, pages, address, image
_OPEN, _ADD, _CLOSE = 4, 6, (0x1023, 0x1024)
_PRESENT = 4
_MAPS = {1: "pagemap-{}.img", 2: "pagemap-shmem-{}.img"}  # by the lowest byte of the image; the rest is its number
_PAGE = os.sysconf("SC_PAGE_SIZE")


def serve_dump(outgoing: Outgoing, directory: int, lines: Lines, say: Say) -> None:
    """Send the pages of one dump, and write their lists among its images.  Any message of the engine stops that."""
    server = _Server(outgoing, directory, lines)
    with listen_for_pod(directory) as listener:
        say("serving")
        try:
            server.wait_for(listener)
            with listener.accept()[0] as criu:
                server.serve(criu)
        except EOFError:
            pass  # the dump fails, and the engine has a better reason than ours
    say("served")


class _Server:
    def __init__(self, outgoing: Outgoing, directory: int, lines: Lines) -> None:
        self._outgoing, self._directory, self._lines = outgoing, directory, lines
        self._number = 0  # of the pages image
        self._image = 0
        self._runs: list[tuple[int, int]] = []

    def wait_for(self, sock: socket.socket) -> None:
        while not select.select([sock], [], [], ALIVE_S)[0]:
            if not self._lines.empty():
                raise EOFError
            self._outgoing.link.send(DATA)

    def serve(self, criu: socket.socket) -> None:
        while True:
            self.wait_for(criu)
            if len(command := criu.recv(_COMMAND.size, socket.MSG_WAITALL)) < _COMMAND.size:
                raise EOFError
            what, flags, pages, address, image = _COMMAND.unpack(command)
            if what == _ADD and flags & _PRESENT and image == self._image:
                self._add(criu, address, pages * _PAGE)
            elif what == _OPEN and image & 0xFF in _MAPS:
                self._finish_image()
                self._number += 1
                self._image = image
                self._outgoing.link.send(GROWING, b"pages-%d.img" % self._number)
                criu.sendall(bytes(1))  # there is no earlier dump
            elif what in _CLOSE:
                self._finish_image()
                criu.sendall(bytes(4))
                return
            else:
                raise TransferError(f"CRIU has sent its pages in an unknown way (command {what}, flags {flags})")

    def _add(self, criu: socket.socket, address: int, size: int) -> None:
        self._runs.append((address, size))
        while size:
            count = self._outgoing.take(criu.fileno(), size)
            if not count or not self._lines.empty():
                raise EOFError
            size -= count

    def _finish_image(self) -> None:
        if self._number:
            self._outgoing.flush()
            self._outgoing.link.send(GROWN, struct.pack(">Q", sum(size for _, size in self._runs)))
            name = _MAPS[self._image & 0xFF].format(self._image >> 8)
            page_images.write_map(self._directory, name, self._number, self._runs)
        self._runs = []
