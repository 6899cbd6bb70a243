"""Both ends of an image stream in this process.  What a test sends fits the buffers, so nothing needs a thread."""

import contextlib
import os
import socket

from omcore.transfer.compression import Packer
from omcore.transfer.connect import Lines
from omcore.transfer.frames import LIMITS, TO_DEST, TO_SOURCE, Frames, StreamCut, TransferConnection
from omcore.transfer.outgoing import Outgoing
from omcore.transfer.rate import Rate
from omcore.transfer.reports import Progress

KEY, TRANSFER = b"k" * 32, b"t" * 16
HOST = "127.0.0.1"
PATIENCE_S = 20.0


def frames(direction):
    return Frames(KEY, TRANSFER, direction)


def quiet(event, **fields):
    """A `Say` that nobody hears."""


def lines_of(*said):
    lines = Lines()
    for line in said:
        lines.put(line)
    return lines


class Stream(contextlib.ExitStack):
    """A connection on loopback, and a directory of images.  It closes what the end of a worker would close."""

    def __init__(self, path):
        super().__init__()
        self.path = path
        path.chmod(0o700)
        self.callback(_close_all_below, path)
        self.directory = os.open(path, os.O_RDONLY)
        with socket.create_server((HOST, 0)) as listener:
            self.socket = self.enter_context(socket.create_connection(listener.getsockname()))
            far = self.enter_context(listener.accept()[0])
        self.source = TransferConnection(self.socket, frames(TO_DEST), frames(TO_SOURCE), PATIENCE_S)
        self.dest = TransferConnection(far, frames(TO_SOURCE), frames(TO_DEST), PATIENCE_S)
        self.outgoing = Outgoing(self.source, Packer("off", b""), Rate(0, 0.0), Progress("source.ship", 0, quiet))

    def file(self, name, content):
        (self.path / name).write_bytes(content)
        return os.open(self.path / name, os.O_RDONLY)

    def arrived(self):
        """End the stream, and return its frames."""
        self.socket.shutdown(socket.SHUT_WR)
        found = []
        with contextlib.suppress(StreamCut):
            while True:
                kind, plain = self.dest.receive(*LIMITS)
                found.append((kind, bytes(plain)))
        return found

    def images(self):
        return {path.name: path.read_bytes() for path in self.path.iterdir() if path.is_file()}


def _close_all_below(path):
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):
            if f"{os.readlink(f'/proc/self/fd/{fd}')}/".startswith(f"{path}/"):
                os.close(int(fd))
