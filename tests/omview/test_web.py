"""`omview --web`: who gets in, by which address, and what the page may do.  Attack case 37."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from yarl import URL

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import Refused
from omcore.types import Account
from omview.theme import themes
from omview.web import ADDRESS, RequestGuard, WebView, _free_port, command, make
from tests.support.systemkit import as_child
from tools.demo.browser import Page, chromium, find_chromium

pytestmark = pytest.mark.io

OMVIEW = str(Path(sys.executable).parent / "omview")


@pytest.fixture
def places(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """An engine's directories, for nobody else."""
    place = Path(tempfile.mkdtemp(prefix="omweb", dir=SHARED_MEMORY))
    for name in ("RUNTIME_DIR", "STATE_HOME", "CONFIG_HOME", "DATA_HOME"):
        (place / name).mkdir(mode=0o700)
        monkeypatch.setenv(f"XDG_{name}", str(place / name))
    yield place
    shutil.rmtree(place)


@asynccontextmanager
async def serving(app: str) -> AsyncIterator[WebView]:
    port = _free_port()
    made = WebView(app, port, RequestGuard(port))
    runner = web.AppRunner(await made._make_app())
    await runner.setup()
    await web.TCPSite(runner, ADDRESS, port).start()
    try:
        yield made
    finally:
        await runner.cleanup()


@pytest.fixture
async def view(places: Path) -> AsyncIterator[WebView]:
    """The server, on an engine with places of its own."""
    async with serving(command(control=False)) as made:
        yield made


@pytest.fixture
async def browser(view: WebView) -> AsyncIterator[aiohttp.ClientSession]:
    jar = aiohttp.CookieJar(unsafe=True)  # keeps cookies of bare addresses, as browsers do
    async with aiohttp.ClientSession(f"http://{ADDRESS}:{view.port}", cookie_jar=jar) as session:
        yield session


async def status(browser: aiohttp.ClientSession, path: str, **headers: str) -> int:
    async with browser.get(path, headers=headers, allow_redirects=False) as answer:
        return answer.status


async def test_without_the_secret_nobody_gets_in(view: WebView, browser: aiohttp.ClientSession) -> None:
    for path in ("/", "/ws", "/?key=", "/?key=wrong", "/static/", "/static/js/textual.js", "/download/x"):
        assert await status(browser, path) == HTTPStatus.FORBIDDEN


async def test_a_browser_keeps_nothing_that_it_would_show_to_another_port(
    view: WebView, browser: aiohttp.ClientSession
) -> None:
    async with browser.get(URL(view.guard.address).path) as page:
        assert page.status == HTTPStatus.OK
        assert page.headers["Referrer-Policy"] == "no-referrer"
        assert page.headers["X-Frame-Options"] == "DENY"
    assert list(browser.cookie_jar) == []
    assert await status(browser, "/") == HTTPStatus.FORBIDDEN


@pytest.mark.skipif(os.geteuid() != 0, reason="needs another uid")
@pytest.mark.parametrize(("uid", "code"), [(0, b"200"), (2002, b"403")])
async def test_the_address_is_of_no_use_to_another_user(view: WebView, uid: int, code: bytes) -> None:
    request = f"GET /{view.guard.secret}/ HTTP/1.0\r\nHost: {ADDRESS}:{view.port}\r\n\r\n".encode()

    def browse() -> None:
        with socket.socket() as sock:
            sock.settimeout(30)
            sock.connect((ADDRESS, view.port))
            sock.sendall(request)
            assert sock.recv(4096).split()[1] == code

    assert await asyncio.to_thread(as_child, Account(uid, uid), browse) == 0


async def test_another_host_or_origin_is_refused_even_with_the_secret(
    view: WebView, browser: aiohttp.ClientSession
) -> None:
    page, ours = URL(view.guard.address).path, f"http://{ADDRESS}:{view.port}"
    assert await status(browser, page) == HTTPStatus.OK
    assert await status(browser, page, Host="evil.example") == HTTPStatus.FORBIDDEN
    assert await status(browser, page, Host=f"evil.example:{view.port}") == HTTPStatus.FORBIDDEN
    assert await status(browser, page, Origin="http://evil.example") == HTTPStatus.FORBIDDEN
    assert await status(browser, page, Origin="null") == HTTPStatus.FORBIDDEN
    assert await status(browser, f"{page}ws", Origin=ours.replace("http", "https")) == HTTPStatus.FORBIDDEN
    assert await status(browser, f"{page}ws") == HTTPStatus.FORBIDDEN  # a page always says where it is from


async def test_the_page_reaches_the_app(view: WebView, browser: aiohttp.ClientSession) -> None:
    origin = f"http://{ADDRESS}:{view.port}"
    said = b""
    async with browser.ws_connect(f"/{view.guard.secret}/ws?width=80&height=24", headers={"Origin": origin}) as line:
        async with asyncio.timeout(60):
            while b"Cluster" not in said:
                message = await line.receive()
                assert message.type in (aiohttp.WSMsgType.TEXT, aiohttp.WSMsgType.BINARY)
                said += message.data if isinstance(message.data, bytes) else b""


DRAWS_AS_IT_QUITS = """
import sys
out, packet = sys.stdout.buffer, b"D" + (4096).to_bytes(4, "big") + bytes(4096)
out.write(b"__GANGLION__\\n" + packet)
out.flush()
sys.stdin.buffer.read(1)
out.write(packet * 1000)
open(sys.argv[1], "w").close()
"""


async def test_an_app_that_still_draws_ends_with_its_page(tmp_path: Path) -> None:
    ended = tmp_path / "ended"
    async with (
        serving(shlex.join((sys.executable, "-c", DRAWS_AS_IT_QUITS, str(ended)))) as view,
        aiohttp.ClientSession() as browser,
        browser.ws_connect(f"{view.guard.address}ws", origin=f"http://{ADDRESS}:{view.port}") as line,
    ):
        await line.receive_bytes()
    assert ended.exists()


async def until_tab(page: Page, after: int) -> int:
    """Wait until the active tab, a block of the accent colour, begins right of this column of pixels; where."""
    accent = int(next(theme.primary for theme in themes("truecolor") if theme.name == "om-night")[1:], 16)
    rgb = (accent >> 16, accent >> 8 & 255, accent & 255)
    while (found := await page.span_of(rgb, rows=2)) is None or found[0] <= after:  # no letter reaches so high
        pass
    return found[0]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(find_chromium() is None, reason="no Chromium: apt install chromium")
async def test_a_real_browser_shows_the_app_of_an_ordinary_user_and_its_keys_work(places: Path) -> None:
    user = ("unshare", "--user", "--map-user=1000", "--map-group=1000") if os.geteuid() == 0 else ()
    words = (*user, sys.executable, "-u", "-P", "-m", "omview", "--web")
    server = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
    assert server.stdout is not None
    try:
        address = (await server.stdout.readline()).decode().split()[1]
        async with chromium() as page:
            await page.open(address)
            first = await until_tab(page, 0)
            await page.press("3")
            assert await until_tab(page, first) > first
            loaded = await page.run("performance.getEntriesByType('resource').map(e => e.name)")
            await page.run(
                "blocked = []; note = all => blocked.push(...all.map(one => one.body.blockedURL));"
                "reports = new ReportingObserver(note, {types: ['csp-violation'], buffered: true}); reports.observe()"
            )
            blocked = await page.run("note(reports.takeRecords()); blocked")
            assert {URL(name).host for name in loaded if name not in blocked} == {ADDRESS}
    finally:
        server.terminate()
        await server.wait()


def test_a_page_may_look_unless_told_otherwise() -> None:
    assert command(control=False).endswith("-m omview --look")
    assert command(control=True).endswith("-m omview")


def test_root_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(Refused, match="root"):
        make(0, control=False)


def test_who_may_only_look_is_refused_by_the_face_itself() -> None:
    said = subprocess.run(
        [OMVIEW, "--look", "run", "--", "true"], capture_output=True, text=True, check=False, timeout=60
    )
    assert said.returncode != 0
    assert "read-only" in said.stderr


@pytest.mark.parametrize("words", [("--web", "nodes"), ("--web", "--host", "ash")])
def test_web_goes_with_nothing_else(words: tuple[str, ...]) -> None:
    said = subprocess.run([OMVIEW, *words], capture_output=True, text=True, check=False, timeout=60)
    assert said.returncode == 2
    assert "--web shows the app of this machine" in said.stderr
