"""What happens while the app starts: keys that are typed ahead, and signals."""

import pytest

from tests.omview.app.terminalkit import Terminal

pytestmark = pytest.mark.slow

SIGNALLED = """
import asyncio, os, signal
from omview.app import OmView
from omview.cli import open_app
from tests.support import demo

async def main():
    signals, app = open_app._exit_signals(), OmView(demo.DemoClient(demo.view(moves=())))
    os.kill(os.getpid(), signal.SIGTERM)
    ending = asyncio.create_task(open_app._exit_on_signal(app, signals))
    await app.run_async()
    await ending
    return app.return_code

raise SystemExit(asyncio.run(main()))
"""


def test_keys_that_are_typed_ahead_count():
    terminal = Terminal()
    terminal.press("jn")
    terminal.until("Settings of cedar.")
    terminal.press("n")
    terminal.until("? help")
    terminal.press("q")
    assert (terminal.close(), terminal.echoes) == (0, True)


def test_it_can_be_quit_before_it_has_drawn_anything():
    terminal = Terminal()
    terminal.press("q")
    assert (terminal.close(), terminal.echoes, b"Traceback" in terminal.data) == (0, True, False)


def test_a_signal_during_the_start_ends_it_and_gives_the_terminal_back():
    terminal = Terminal(SIGNALLED)
    assert (terminal.close(), terminal.echoes, b"Traceback" in terminal.data) == (143, True, False)
