"""Creates the two ends of a transfer with this node's address, ports, fork server and time limits."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from omcore.runtime.context import Context
from omcore.transfer.dial_direction import Ways
from omcore.transfer.stream import ImageReceiver, ImageSender, Ticket, new_ticket
from omcore.transfer.workers import ForkServer
from omcore.types import NodeId


class Transfers:
    """Sets up transfers to and from other nodes.  `options` are those of `ImageReceiver` and `ImageSender`."""

    def __init__(self, context: Context, fork_server: ForkServer, ways: Ways) -> None:
        self._context = context
        self._fork_server = fork_server
        self._ways = ways

    def receiver(self, source: NodeId, directory: Path, max_bytes: int, **options: Any) -> ImageReceiver:
        """Return a receiver with a fresh ticket.  It does not listen yet."""
        host, ports = self._ways.to(source).listen_address()
        options.setdefault("patience", self._context.patience(source))
        return ImageReceiver(directory, new_ticket(), max_bytes, host, ports, fork_server=self._fork_server, **options)

    def sender(
        self, dest: NodeId | None, directory: Path | str, address: str, secret: bytes, **options: Any
    ) -> ImageSender:
        """Return a sender for the receiver with this address and secret.  Without `dest`, it cannot be called back."""
        ticket, way = Ticket(secret[:16], secret[16:]), self._ways.to(dest) if dest else None
        options.setdefault("patience", self._context.patience(dest))
        return ImageSender(directory, address, ticket, fork_server=self._fork_server, way=way, **options)
