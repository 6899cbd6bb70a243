"""A headless Chromium, driven over its debugging protocol: open a page, type, take its picture.

async with chromium() as page:
    await page.open(address)
    await page.press("3")
    png = await page.picture()
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import os
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp

QUIET = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-port=0",
)
"""Without a screen, and without a word to anybody but the page."""
START_S = 60.0
PIXELS = """
(async () => {
    const picture = new Image();
    picture.src = "data:image/png;base64,%s";
    await picture.decode();
    const paper = new OffscreenCanvas(picture.width, picture.height).getContext("2d");
    paper.drawImage(picture, 0, 0);
    const bytes = paper.getImageData(0, 0, picture.width, %d).data, found = [];
    for (let at = 0; at < bytes.length; at += 4)
        if (bytes[at] == %d && bytes[at + 1] == %d && bytes[at + 2] == %d) found.push((at / 4) %% picture.width);
    return found.length ? [Math.min(...found), Math.max(...found)] : null;
})()
"""


def find_chromium() -> str | None:
    """The browser, by the names that it has."""
    return next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


class Page:
    """One page of the browser."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = itertools.count(1)
        self._session = ""

    async def ask(self, method: str, **params: object) -> dict[str, Any]:
        """One call of the protocol; its result. Raises RuntimeError with what the browser says against it."""
        number = next(self._numbers)
        call = {"id": number, "method": method, "params": params}
        await self._socket.send_json({**call, "sessionId": self._session} if self._session else call)
        while True:
            answer: dict[str, Any] = json.loads((await self._socket.receive()).data)
            if answer.get("id") == number:
                if "error" in answer:
                    raise RuntimeError(f"{method}: {answer['error']['message']}")
                result: dict[str, Any] = answer["result"]
                return result

    async def open(self, address: str, width: int = 1120, height: int = 640) -> None:
        """Go there, in a window of that many pixels."""
        if not self._session:
            made = await self.ask("Target.createTarget", url="about:blank")
            target = await self.ask("Target.attachToTarget", targetId=made["targetId"], flatten=True)
            self._session = target["sessionId"]
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        await self.ask("Emulation.setDeviceMetricsOverride", **size)
        await self.ask("Page.enable")
        await self.ask("Page.navigate", url=address)
        while json.loads((await self._socket.receive()).data).get("method") != "Page.loadEventFired":
            pass  # before that no script can be run

    async def run(self, script: str) -> Any:
        """The value of a piece of JavaScript, awaited."""
        answer = await self.ask("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in answer:
            raise RuntimeError(json.dumps(answer["exceptionDetails"]))
        return answer["result"].get("value")

    async def press(self, key: str) -> None:
        """Type a character into the terminal of the page."""
        await self.run("document.querySelector('textarea').focus()")
        for kind in ("keyDown", "keyUp"):
            await self.ask("Input.dispatchKeyEvent", type=kind, key=key, text=key if kind == "keyDown" else "")

    async def picture(self) -> bytes:
        """What is seen, as PNG."""
        shot = await self.ask("Page.captureScreenshot")
        return base64.b64decode(shot["data"])

    async def span_of(self, rgb: tuple[int, int, int], rows: int) -> tuple[int, int] | None:
        """The first and last column of pixels of this colour in the uppermost `rows` of the picture."""
        png = base64.b64encode(await self.picture()).decode()
        found = await self.run(PIXELS % (png, rows, *rgb))
        return tuple(found) if found else None


@asynccontextmanager
async def chromium() -> AsyncIterator[Page]:
    """A browser with a profile of its own, gone afterwards. Raises RuntimeError if there is none."""
    program = find_chromium()
    if program is None:
        raise RuntimeError("no Chromium: apt install chromium")
    with tempfile.TemporaryDirectory(prefix="omview-browser-", ignore_cleanup_errors=True) as profile:
        root = ("--no-sandbox",) if os.geteuid() == 0 else ()  # it refuses to start as root with its sandbox
        process = await asyncio.create_subprocess_exec(
            program, *QUIET, *root, f"--user-data-dir={profile}", "about:blank",
            stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE,
            start_new_session=True, env={**os.environ, "HOME": profile},
        )  # fmt: skip
        try:
            door = await _door(process)
            async with aiohttp.ClientSession() as session, session.ws_connect(
                door, max_msg_size=0
            ) as socket:  # fmt: skip
                yield Page(socket)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()


async def _door(process: asyncio.subprocess.Process) -> str:
    """The address of its protocol, which it says once it listens."""
    assert process.stderr is not None
    async with asyncio.timeout(START_S):
        async for line in process.stderr:
            if line.startswith(b"DevTools listening on "):
                return line.decode().split()[-1]
    raise RuntimeError("Chromium ended at its start")
