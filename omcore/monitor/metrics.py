"""The HTTP endpoint for Prometheus.  It is unauthenticated, so it exposes node metrics but no job or user names.

The library's own server uses a thread per connection and no timeout, so anyone could exhaust the engine with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import socket

from omcore.keys.tokens import split_address
from omcore.monitor.news import NewsPoller
from omcore.runtime.context import Context
from omcore.runtime.node_views import node_views

log = logging.getLogger(__name__)

NODE, CLUSTER = "/metrics", "/metrics/cluster"
MOST_CONNECTIONS = 16
CONNECTIONS_PER_S = 100
BACKLOG = 512
MOST_HEAD_BYTES = 8192
REQUEST_S = 10.0
KEEP_S = 1.0


class MetricsServer:
    """Serves Prometheus metrics at the address in `config.metrics`."""

    def __init__(self, context: Context, news: NewsPoller) -> None:
        self._context, self._news = context, news
        self._open: list[asyncio.StreamWriter] = []  # the oldest first
        self._answers: dict[tuple[str, str], tuple[float, bytes, str]] = {}  # by path and format, with their time

    async def run(self) -> None:
        """Serve metrics until cancelled.  Failure to bind is only a warning: jobs matter more than metrics."""
        address = self._context.config.metrics
        try:
            loop = asyncio.get_running_loop()
            server = await loop.create_server(asyncio.Protocol, *split_address(address), start_serving=False)
            with contextlib.closing(server):
                listeners = [one.dup() for one in server.sockets]
            for listener in listeners:
                listener.listen(BACKLOG)
        except OSError as error:
            why = os.strerror(error.errno) if error.errno else "no such address here"
            log.warning("no metrics address=%s error=%s", address, why)
            self._context.warnings += (f"no metrics at {address}: {why}. Change metrics in config.toml",)
            return
        await asyncio.gather(*map(self._listen, listeners))

    async def _listen(self, listener: socket.socket) -> None:
        """Accept connections at a limited rate, because per-user request limits do not cover scrapes."""
        with listener:
            while True:
                with contextlib.suppress(OSError):
                    connection, _ = await asyncio.get_running_loop().sock_accept(listener)
                    self._accept(*await asyncio.open_connection(sock=connection, limit=MOST_HEAD_BYTES))
                await asyncio.sleep(1 / CONNECTIONS_PER_S)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._open) >= MOST_CONNECTIONS:  # to refuse the new one would let idle ones keep Prometheus out
            self._open.pop(0).transport.abort()
        self._open.append(writer)
        self._context.spawn(self._serve(reader, writer))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(REQUEST_S):
                status, body, kind = await self._answer((await reader.readuntil(b"\r\n\r\n")).decode("latin-1"))
                head = f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\nConnection: close"
                writer.write(head.encode() + b"\r\n\r\n" + body)
                writer.close()
                await writer.wait_closed()
        except OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
            writer.transport.abort()
        finally:
            if writer in self._open:
                self._open.remove(writer)
            writer.close()

    async def _answer(self, head: str) -> tuple[str, bytes, str]:
        from omcore.client.metrics import OPENMETRICS, render  # imported late: loads OpenSSL and an HTTP client

        asked = re.match(r"GET ([^ ?]+)", head)
        if asked is None or asked[1] not in (NODE, CLUSTER):
            return "404 Not Found", f"GET {NODE} for this node, {CLUSTER} for all.\n".encode(), "text/plain"
        key = path, accept = asked[1], OPENMETRICS if "application/openmetrics-text" in head else ""
        if key not in self._answers or self._context.now() - self._answers[key][0] >= KEEP_S:
            if path == CLUSTER:
                await self._news.poll()
            nodes = [node for node in node_views(self._context) if node.me or path == CLUSTER]
            self._answers[key] = self._context.now(), *render(nodes, accept=accept)
        return "200 OK", *self._answers[key][1:]
