"""Waits for changes of this host's addresses and network interfaces.

A notice of the kernel only means "look again" (`interface_addresses`).  So nothing in it is parsed, and a
lost one does no harm.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from types import TracebackType

_RTMGRP_LINK, _RTMGRP_IPV4_IFADDR, _RTMGRP_IPV6_IFADDR = 0x1, 0x10, 0x100
_READS = 64  # notices thrown away at a time; the loop comes back for more


class InterfaceWatch:
    """Watches network interfaces by netlink; use with `async with`.  Raises OSError if netlink is unavailable."""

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
