"""Resolves the host names in the peer list and the map periodically, because addresses change."""

from __future__ import annotations

import asyncio
import logging
import random
import socket
from collections.abc import Callable

from omcore.cluster.discovery.address_book import AddressBook
from omcore.keys.tokens import join_address, split_address

log = logging.getLogger(__name__)

AGAIN_S = 300.0
FAILED_AGAIN_S = 30.0
MAX_FOUND = 4  # addresses of one name


async def look_up(name: str) -> tuple[str, ...]:
    """Return each "address:port" behind "name:port"; raises OSError.  A thread waits for the answer, not the loop."""
    host, port = split_address(name)
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return tuple(dict.fromkeys(join_address(str(entry[4][0]), port) for entry in found))[:MAX_FOUND]


async def keep_resolved(book: AddressBook, changed: Callable[[], None], rng: random.Random) -> None:
    """Resolve the address book's host names in an endless loop; call `changed` when a result differs."""
    silent: set[str] = set()
    while book.names:
        news, failed = False, False
        for name in book.names:
            try:
                news = book.resolved(name, await look_up(name)) or news
                silent.discard(name)
            except (OSError, UnicodeError) as error:  # an address found earlier stays
                failed = True
                if name not in silent:  # log once until the name resolves again
                    log.warning("name not found name=%s error=%s", name, error)
                    silent.add(name)
        if news:
            changed()
        await asyncio.sleep((FAILED_AGAIN_S if failed else AGAIN_S) * rng.uniform(0.8, 1.2))
