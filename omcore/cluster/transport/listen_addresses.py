"""The addresses on which this node listens: opened with the second node, then adapted to the network interfaces.

A new address (a cable, a Wi-Fi, a VPN) is opened and told to the other nodes.  One that is gone is closed together with
its connections.  Other addresses and connections are left alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
import socket
from collections.abc import Awaitable, Callable
from types import TracebackType

from omcore.cluster.transport.addresses import default_listen, public_addresses
from omcore.cluster.transport.base import Transport
from omcore.errors import OmError, TransportError
from omcore.host.sensors.network_interfaces import interface_addresses
from omcore.keys.tokens import join_address, split_address
from omcore.runtime.context import Context

log = logging.getLogger(__name__)

SETTLE_S = 0.5  # changes come in bursts
AGAIN_S = 2.0  # after an address could not be bound: IPv6 ones are tried out by the kernel first
POLL_S = 10.0  # if netlink notifications are unavailable
ONLY_PUBLIC = "only public addresses"
_RTMGRP_LINK, _RTMGRP_IPV4_IFADDR, _RTMGRP_IPV6_IFADDR = 0x1, 0x10, 0x100
_READS = 64  # notices thrown away at a time; the loop comes back for more


class InterfaceWatch:
    """Watches network interfaces by netlink; use with `async with`.  Raises OSError if netlink is unavailable.

    A notice of the kernel only means "look again".  So nothing in it is parsed, and a lost one does no harm.
    """

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._netlink = socket.socket(
            socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE
        )

    async def __aenter__(self) -> InterfaceWatch:
        try:
            self._netlink.bind((0, _RTMGRP_LINK | _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR))
        except OSError:
            self._netlink.close()
            raise
        asyncio.get_running_loop().add_reader(self._netlink, self._notices)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        asyncio.get_running_loop().remove_reader(self._netlink)
        self._netlink.close()

    async def changed(self) -> None:
        """Wait until the network interfaces or their addresses may have changed since the previous call."""
        await self._changed.wait()
        self._changed.clear()

    def _notices(self) -> None:
        with contextlib.suppress(OSError):  # none left; or ENOBUFS: some were lost, which is a notice, too
            for _ in range(_READS):
                self._netlink.recv(1)  # the rest of the datagram is thrown away
        self._changed.set()


class Listening:
    """Keeps this node's listening addresses in step with its network interfaces.

    `addresses` are the bound "host:port"s, or () if none is needed or available.  `changed` is called after an update.
    """

    def __init__(self, context: Context, transport: Transport, changed: Callable[[], Awaitable[None]]) -> None:
        self.addresses: tuple[str, ...] = ()
        self._context = context
        self._transport = transport
        self._changed = changed
        self._needed = False
        self._missing = False

    async def open(self) -> None:
        """Start to listen, unless that has happened.  Raises TransportError if a configured address is not there."""
        if self.addresses:
            return
        first, self._needed = not self._needed, True
        config = self._context.config
        wanted = [join_address(address, config.port) for address in config.listen] or list(default_listen(config.port))
        if not wanted:
            if first:
                self._warn()
            return
        self._set(await self._transport.listen(wanted))

    async def follow(self) -> None:
        """Update the listening addresses whenever the network interfaces change, as long as the engine runs."""
        try:
            async with InterfaceWatch() as watch:
                while True:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(AGAIN_S if self._missing else None):
                            await watch.changed()
                    await asyncio.sleep(SETTLE_S)
                    await self._try()
        except OSError as error:
            log.info("the kernel tells nothing of interfaces error=%s", error)
        while True:
            await asyncio.sleep(POLL_S)
            await self._try()

    async def _try(self) -> None:
        try:
            await self.adapt()
        except (OmError, OSError) as error:  # no descriptors left, say: again a little later
            self._missing = True
            log.warning("interfaces not followed error=%s", error)

    async def adapt(self) -> None:
        """Stop listening on addresses that are gone, listen on new ones, and tell the other nodes."""
        if not self._needed:
            return
        wanted = {_host(address): address for address in self._wanted()}
        bound = {_host(address) for address in self.addresses}
        gone = [address for address in self.addresses if _host(address) not in wanted]
        transport, before = self._transport, self.addresses
        self._missing = False
        if gone:
            await transport.unlisten(gone)
            transport.abandon({_host(address) for address in gone})
        for host in wanted.keys() - bound:
            try:
                await transport.listen([wanted[host]])
            except TransportError as error:
                self._missing = True
                log.info("not listening yet address=%s error=%s", wanted[host], error.text)
        if transport.bound != before:
            self._set(transport.bound)
            await self._changed()

    def _wanted(self) -> list[str]:
        """Return the addresses from the settings that exist now, or the private addresses."""
        config = self._context.config
        if not config.listen:
            return list(default_listen(config.port))
        here = {address for _, address in interface_addresses()}
        return [join_address(address, config.port) for address in config.listen if _is_here(address, here)]

    def _set(self, addresses: tuple[str, ...]) -> None:
        self.addresses = addresses
        log.info("listening addresses=%s", ",".join(addresses))
        if addresses:
            warnings = self._context.warnings
            self._context.warnings = tuple(text for text in warnings if not text.startswith(ONLY_PUBLIC))

    def _warn(self) -> None:
        public = ", ".join(public_addresses()) or "none"
        log.warning("no private address to listen on, public=%s", public)
        text = f"{ONLY_PUBLIC} ({public}): name one with omview serve --listen ADDRESS"
        self._context.warnings += (text,)


def _host(address: str) -> str:
    return str(ipaddress.ip_address(split_address(address)[0].partition("%")[0]))


def _is_here(address: str, here: set[str]) -> bool:
    ip = ipaddress.ip_address(address.partition("%")[0])
    return ip.is_loopback or ip.is_unspecified or str(ip) in here
