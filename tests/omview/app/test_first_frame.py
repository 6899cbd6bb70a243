"""Screen 1 is drawn before Textual is loaded, and the app takes over unnoticed."""

from __future__ import annotations

import pytest

from omview.first_frame import OWN_SCREEN, first_sheet
from tests.omview.app.terminalkit import Terminal
from tests.support import demo
from tests.support.appkit import STILL, running, text

PROGRAM = """
import asyncio, contextlib, select, sys
from omview.first_frame import show_first
from omview.saved_layouts import Memory
from tests.support import demo

async def main():
    client = demo.DemoClient(demo.view(moves=()))
    with contextlib.closing(await show_first(client, Memory(), 0, False)) as first:
        assert "textual" not in sys.modules
        select.select([0], [], [])
        from omview.app import OmView
        await OmView(client, first=first).run_async()

asyncio.run(main())
"""


@pytest.mark.parametrize("size", [(80, 24), (160, 50)])
async def test_it_is_the_picture_that_the_app_draws(size: tuple[int, int]) -> None:
    async with running(demo.DemoClient(STILL), size=size) as (app, _):
        look = app.look()
        assert look is not None
        assert first_sheet(look, {}, *size).text() == text(app)


@pytest.mark.slow
def test_keys_that_are_typed_meanwhile_count_and_the_terminal_is_left_as_it_was() -> None:
    terminal = Terminal(PROGRAM)
    terminal.until("? help")
    terminal.press("jn")
    terminal.until("Settings of cedar.")
    terminal.press("n")
    terminal.until("? help")
    terminal.press("q")
    assert (terminal.close(), terminal.echoes, terminal.data.count(OWN_SCREEN.encode())) == (0, True, 1)


@pytest.mark.slow
def test_an_app_that_cannot_start_gives_the_terminal_back() -> None:
    terminal = Terminal(PROGRAM.replace("select.select([0], [], [])", "sys.exit(3)"))
    assert (terminal.close(), terminal.echoes, b"\x1b[?1049l" in terminal.data) == (3, True, True)
