"""`omview --web`: the app in a browser of this machine, through textual-serve, protected against other users and pages.

All users of a machine and all pages in the browser can reach the loopback.  So every path begins with a secret, the
kernel must name our own user as the other end, the Host header must name this server (against DNS rebinding), and so
must the Origin (against other pages).  A cookie cannot hold the secret: browsers send it to every port of a host.
"""

from __future__ import annotations

import contextlib
import hmac
import ipaddress
import logging
import os
import secrets
import shlex
import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

from aiohttp import web
from textual_serve.app_service import AppService
from textual_serve.server import Server

from omcore.errors import Refused

ADDRESS = "127.0.0.1"
ESTABLISHED = "01"
SECRET_BYTES = 16
TERMINAL = ("env", "-u", "NO_COLOR", "TERM=xterm-256color", "COLORTERM=truecolor", "LC_ALL=C.UTF-8")
"""Describes the web page's terminal, regardless of the one in which the server was started."""
RULES = "default-src 'self' 'unsafe-inline'; img-src 'self' data:; connect-src 'self' ws:; frame-ancestors 'none'"
"""The Content Security Policy.  textual-serve's page loads a font from another site, which could track users, and
without the internet the page would wait for it."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class RequestGuard:
    """Checks each request: it needs the secret, and must come from one of our own pages."""

    def __init__(self, port: int) -> None:
        self.secret = secrets.token_urlsafe(SECRET_BYTES)
        self._hosts = {f"{ADDRESS}:{port}", f"localhost:{port}"}
        self._port = port

    @property
    def address(self) -> str:
        """The address to open in the browser; good until the server ends."""
        return f"http://{ADDRESS}:{self._port}/{self.secret}/"

    def refuses(self, request: web.Request) -> bool:
        """True if a request comes from a page of another site."""
        host, origin = request.headers.get("Host", ""), request.headers.get("Origin")
        if host not in self._hosts or (origin is not None and origin != f"http://{host}"):
            return True
        return request.path.endswith("/ws") and origin is None

    def knows(self, request: web.Request) -> bool:
        """True if the path begins with the secret."""
        return hmac.compare_digest(
            request.raw_path[1:].partition("/")[0].encode(errors="replace"), self.secret.encode()
        )

    @web.middleware
    async def guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Check a request before any page sees it."""
        if self.refuses(request):
            return web.Response(status=403, text="requests from other sites are refused")
        if not self.knows(request):
            return web.Response(status=403, text="omview --web shows the address with its key")
        if browser_uid(request) not in (os.geteuid(), 0):  # `ps` shows an address that a browser was started with
            return web.Response(status=403, text="this app belongs to another user")
        answer = await handler(request)
        if not answer.prepared:
            answer.headers["Referrer-Policy"] = "no-referrer"
            answer.headers["X-Frame-Options"] = "DENY"
            answer.headers["Cache-Control"] = "no-store"
            answer.headers["Content-Security-Policy"] = RULES
        return answer


def browser_uid(request: web.Request) -> int | None:
    """Return the user who owns the other end of a request's connection; None if it is no socket of this machine."""
    ends = [request.get_extra_info(name) for name in ("peername", "sockname")]
    if None in ends:
        return None
    # Twice, because the kernel may skip a line of a table that changes while it is read.
    for table, prefix in (("tcp", ""), ("tcp6", "::ffff:")) * 2:
        wanted = [*(_in_table(prefix + host, port) for host, port in ends), ESTABLISHED]
        with contextlib.suppress(OSError):
            for fields in map(str.split, Path("/proc/net", table).read_text().splitlines()):
                if fields[1:4] == wanted:
                    return int(fields[7])
    return None


def _in_table(host: str, port: int) -> str:
    """Return an address as /proc/net spells it."""
    words = struct.iter_unpack("=I", ipaddress.ip_address(host).packed)
    return "".join(f"{word:08X}" for (word,) in words) + f":{port:04X}"


class WebView(Server):
    """The server: runs one process of the app for each open page."""

    def __init__(self, command: str, port: int, guard: RequestGuard) -> None:
        super().__init__(command, host=ADDRESS, port=port, title="omview")
        self.guard = guard

    def initialize_logging(self) -> None:
        """Log errors only, because requests contain the secret."""
        logging.basicConfig(level=logging.WARNING, format="%(message)s")

    async def _make_app(self) -> web.Application:
        app = web.Application(middlewares=[self.guard.guard])
        app.add_subapp(f"/{self.guard.secret}/", await super()._make_app())
        return app

    async def handle_index(self, request: web.Request) -> web.StreamResponse:
        """Return the page, with addresses that begin with the host name that the browser used."""
        self.public_url = f"http://{request.headers['Host']}"
        page: web.StreamResponse = await super().handle_index(request)
        return page

    async def _process_messages(self, websocket: web.WebSocketResponse, app_service: AppService) -> None:
        """Serve a page, then wait for its app to exit.

        textual-serve stops reading at the first output that a closed page refuses, so the app could block on its pipe.
        """
        try:
            await super()._process_messages(websocket, app_service)
        finally:
            await app_service.stop()
            if app_service._process is not None:
                await app_service._process.communicate()

    async def on_startup(self, app: web.Application) -> None:
        """Print the address, without textual-serve's greeting."""
        self.console.print(f"Open {self.guard.address}", highlight=False, soft_wrap=True)
        self.console.print("It is for this machine's browser and for you alone. ^C ends it.")


def command(control: bool) -> str:
    """Return the command that runs the app of a page; without `control` it is read-only."""
    words = (*TERMINAL, sys.executable, "-P", "-m", "omview", *(() if control else ("--look",)))
    return shlex.join(words)


def make(port: int, control: bool) -> WebView:
    """Create the server without starting it.  Port 0 means any free one.  Raises Refused for root."""
    if os.geteuid() == 0:
        raise Refused(
            "The app of root is not shown in a browser.",
            "Use it in a terminal, or from elsewhere with: omview --host HOST",
        )
    number = port or _free_port()
    return WebView(command(control), number, RequestGuard(number))


def serve(port: int, control: bool) -> None:
    """Serve until ^C."""
    view = make(port, control)
    view.serve()


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind((ADDRESS, 0))
        number: int = probe.getsockname()[1]
        return number
