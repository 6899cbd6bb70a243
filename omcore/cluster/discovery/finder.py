"""Combines the sources of members' addresses: the peer list, openmosix.map and multicast DNS."""

from __future__ import annotations

import asyncio
import logging
import random
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from omcore.cluster.discovery.address_book import AddressBook
from omcore.cluster.discovery.lan import Lan, Situation
from omcore.cluster.discovery.map_file import find_map
from omcore.cluster.discovery.openmosix import parse_lines, parse_map
from omcore.config import DEFAULT_PORT, Config
from omcore.keys.tokens import join_address, split_address
from omcore.protocol import requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import NodeId

SEEK_S = 4.0
log = logging.getLogger(__name__)
AGAIN_S = 300.0
FAILED_AGAIN_S = 30.0
MAX_FOUND = 4  # addresses of one name


class Finder:
    """Address discovery: calls `changed()` when addresses may be new, `met(node)` when the LAN announces a member."""

    def __init__(
        self, me: NodeId, config: Config, folder: Path, changed: Callable[[], None], met: Callable[[NodeId], None]
    ) -> None:
        """Reads the map, if there is one; a relative path begins in `folder`.  Raises ConfigError."""
        self._map = find_map(config, folder)
        self._new_map = asyncio.Event()
        entries, _ = parse_lines(self._map.text, self._map.source)
        self.book = AddressBook(config.peers, entries, config.port or DEFAULT_PORT)
        self._lan = Lan(me, self._found) if config.discover else None
        self._changed = changed
        self._met = met

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskMap: lambda _, __: self._map, requests.SetMap: self._set_map})

    def _set_map(self, _: Caller, request: requests.SetMap) -> None:
        self.book.use_map(parse_map(request.map.text, request.map.source))
        self._map = request.map
        self._new_map.set()
        self._changed()

    @property
    def state(self) -> str:
        """The state of discovery, as text for users."""
        return self._lan.state if self._lan else "off"

    def update(self, situation: Situation) -> None:
        """Handle a change of members, invitations or this node's addresses."""
        if self._lan:
            self._lan.update(situation)

    async def seek(self, invitation: NodeId, listening: tuple[str, ...], but: tuple[str, ...]) -> tuple[str, ...]:
        """Return the LAN addresses, except those in `but`, of the node that issued an invitation; () if not found."""
        return await self._lan.seek(invitation, listening, SEEK_S, but) if self._lan else ()

    def work(self) -> tuple[Coroutine[Any, Any, None], ...]:
        """Return the background coroutines that must run as long as the engine does."""
        names = self._look_up_names()
        return (names, self._lan.run()) if self._lan else (names,)

    async def _look_up_names(self) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                looking = group.create_task(keep_resolved(self.book, self._changed, random.Random()))
                await self._new_map.wait()
                self._new_map.clear()
                looking.cancel()

    def _found(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        if self.book.hint(node, addresses):
            self._changed()
        self._met(node)


async def look_up(name: str) -> tuple[str, ...]:
    """Return each "address:port" behind "name:port"; raises OSError.  A thread waits for the answer, not the loop."""
    host, port = split_address(name)
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return tuple(dict.fromkeys(join_address(str(entry[4][0]), port) for entry in found))[:MAX_FOUND]


async def keep_resolved(book: AddressBook, changed: Callable[[], None], rng: random.Random) -> None:
    """Resolve the address book's host names for ever, since addresses change; call `changed` when one differs."""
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
