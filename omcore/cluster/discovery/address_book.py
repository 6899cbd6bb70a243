"""Each member's addresses, best first: self-reported, then from the local network, map and peer list.  Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence

from omcore.cluster.discovery.openmosix import MapEntry
from omcore.keys.tokens import join_address, split_address
from omcore.types import NodeId, NodeInfo

MAX_HINTS = 4  # newest first; forged hints cannot displace a node's self-reported addresses
MAX_TRIED = 64  # peer list entries tried per node; the rest are learned by gossip


class AddressBook:
    """Addresses from all sources.  `peers` are "host:port" without a known owner; map entries belong to node numbers.

    Host names are used only after somebody has looked them up (`names`, `resolved`).
    """

    def __init__(self, peers: Sequence[str] = (), entries: Sequence[MapEntry] = (), port: int = 0) -> None:
        self._peers = tuple(peers)
        self._port = port
        self._found: dict[str, tuple[str, ...]] = {}
        self._hints: dict[NodeId, tuple[str, ...]] = {}
        self.use_map(entries)

    def use_map(self, entries: Sequence[MapEntry]) -> None:
        """Replace the addresses that came from a map."""
        self._mapped: dict[int, tuple[str, ...]] = {}
        for entry in entries:
            self._mapped[entry.number] = (*self._mapped.get(entry.number, ()), join_address(entry.host, self._port))

    @property
    def names(self) -> tuple[str, ...]:
        """Return the entries with host names, which must be looked up, as "name:port"."""
        every = (*self._peers, *(address for some in self._mapped.values() for address in some))
        return tuple(dict.fromkeys(address for address in every if not _is_numeric(address)))

    def resolved(self, name: str, addresses: Sequence[str]) -> bool:
        """Store the addresses that a host name resolved to; return True if they changed."""
        news = tuple(dict.fromkeys(addresses))
        if self._found.get(name) == news:
            return False
        self._found[name] = news
        return True

    def hint(self, node: NodeId, addresses: Sequence[str]) -> bool:
        """Store a report that `node` is at an address; True if that is new."""
        old = self._hints.get(node, ())
        if all(address in old for address in addresses):
            return False
        self._hints[node] = tuple(dict.fromkeys((*addresses, *old)))[:MAX_HINTS]
        return True

    def dialled(self, infos: Mapping[NodeId, NodeInfo], me: NodeId) -> dict[NodeId, tuple[str, ...]]:
        """Return the members other than `me`, each with the addresses to try, in order."""
        self._hints = {node: hints for node, hints in self._hints.items() if node in infos}
        unheard = any(not info.serial for key, info in infos.items() if key != me)
        static = self._unclaimed(infos) if unheard else ()
        return {key: self._for(info, static) for key, info in infos.items() if key != me}

    def _for(self, info: NodeInfo, static: tuple[str, ...]) -> tuple[str, ...]:
        known = (*info.addresses, *self._hints.get(info.id, ()), *self._numeric(self._mapped.get(info.number, ())))
        if info.serial or not static:
            return tuple(dict.fromkeys(known))
        # Start at a different offset for each node, so that they do not all try the first address at once.
        turn = info.number % len(static)
        return tuple(dict.fromkeys((*known, *(static[turn:] + static[:turn])[:MAX_TRIED])))

    def _unclaimed(self, infos: Mapping[NodeId, NodeInfo]) -> tuple[str, ...]:
        """Return the addresses from the peer list and openmosix.map that no member has reported as its own."""
        claimed = {address for info in infos.values() if info.serial for address in info.addresses}
        every = (*self._peers, *(address for some in self._mapped.values() for address in some))
        return tuple(dict.fromkeys(address for address in self._numeric(every) if address not in claimed))

    def _numeric(self, addresses: Sequence[str]) -> tuple[str, ...]:
        return tuple(
            found
            for address in addresses
            for found in ((address,) if _is_numeric(address) else self._found.get(address, ()))
        )


def _is_numeric(address: str) -> bool:
    try:
        ipaddress.ip_address(split_address(address)[0])
    except ValueError:
        return False
    return True
