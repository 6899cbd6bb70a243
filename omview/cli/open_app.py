"""`omview` without a command: opens the app, and starts an engine inside it if none runs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import termios
from typing import TYPE_CHECKING

from omcore.common import startup
from omcore.errors import UsageError

if TYPE_CHECKING:
    from omview.app import OmView
    from omview.saved_layouts import View

MOUNTED_S = 10.0
LOOK_S = 2.0  # interval between checks that the terminal still exists


def open_app(
    slow: bool = False, mosmon: bool = False, plain: bool = False, first: int = 0, begin: View | None = None
) -> int:
    """Run the app; return its exit code.  Raises UsageError without a terminal.

    `plain` draws with ASCII only; `first` is the node under the cursor, 0 for this one.  `begin` is the screen to
    open, with its layout; the stored layouts then stay as they are.
    """
    in_browser = "TEXTUAL_DRIVER" in os.environ
    if not in_browser and not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise UsageError("The app needs a terminal.", "for scripts: omview nodes --json; all commands: omview --help")
    try:
        code = asyncio.run(_open(slow, mosmon, plain, first, begin))
        if _has_terminal():
            return code
    except OSError, termios.error:
        if _has_terminal():
            raise
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # the terminal is gone, and Python would fail to flush into it
    return 128 + signal.SIGHUP


async def _open(slow: bool, mosmon: bool, plain: bool, first: int, begin: View | None) -> int:
    from omcore.client import Elsewhere, connect
    from omcore.common.paths import find_paths
    from omcore.config import load_config
    from omcore.engine.launch import engine
    from omview.app import OmView
    from omview.saved_layouts import SavedLayouts

    elsewhere = Elsewhere.host or Elsewhere.door
    async with (
        contextlib.nullcontext() if elsewhere else engine(),
        await connect() as client,
        contextlib.AsyncExitStack() as undo,
    ):
        places = find_paths()
        memory = SavedLayouts.read(places.state / "face.json")
        if begin is not None:
            memory.begin_with(begin)
        keys, signals = load_config(places.config).keys, _exit_signals()
        if not _has_terminal():  # it went away while Textual was loaded or the engine started
            return 128 + signal.SIGHUP
        app = OmView(
            client,
            connect=connect,
            host=Elsewhere.host,
            ascii=plain,
            slow=slow,
            mosmon=mosmon,
            keys=keys,
            memory=memory,
        )
        app.node = first
        if begin is not None:
            app.call_later(app.go, begin.screen)
        startup.loaded()
        undo.callback(asyncio.create_task(_exit_on_signal(app, signals)).cancel)
        code = await app.run_async()
        return code if code is not None else app.return_code or 0


def _has_terminal() -> bool:
    """Return whether the app has a terminal, or a browser in its place."""
    return "TEXTUAL_DRIVER" in os.environ or sys.stdin.isatty()


def _exit_signals() -> asyncio.Queue[int]:
    """Install handlers for SIGHUP and SIGTERM, and return the queue that receives these signals."""
    signals: asyncio.Queue[int] = asyncio.Queue()
    for number in (signal.SIGHUP, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)
    return signals


async def _exit_on_signal(app: OmView, signals: asyncio.Queue[int]) -> None:
    """Shut the app down cleanly when it is signalled or loses its terminal.

    A vanished terminal is reported by SIGHUP, but not to processes started by nohup or in a host of a lab.
    """
    number: int = signal.SIGHUP
    while _has_terminal():
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_S):
                number = await signals.get()
            break
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(MOUNTED_S):
            await app.has_screen.wait()  # Textual fails if it is ended while it mounts its first screen
    app.exit(return_code=128 + number)
