"""Shows screen 1 before Textual loads, which takes over half of the startup.  No import here may load Textual."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import termios
import threading
import time
import tty
from contextlib import aclosing, suppress
from typing import Any, cast

from omcore.client import Client
from omcore.errors import OmError
from omview.commands import Situation
from omview.model.cluster import MetricHistory, Moments
from omview.paint import Paint, colour_depth, needs_ascii, pick_theme
from omview.palettes import palette
from omview.saved_layouts import SavedLayouts, State
from omview.screens.cluster_picture import ClusterPicture
from omview.widgets import frame
from omview.widgets.draw_context import DrawContext
from omview.widgets.pen import written
from omview.widgets.sheet import Sheet

OWN_SCREEN = "\x1b[?1049h"
_BEGIN = OWN_SCREEN + "\x1b[?25l\x1b[?7l"  # no cursor, no wrapping
_END = "\x1b[?7h\x1b[?1049l\x1b[?25h"
ANSWER_S = 1.0  # after this, the app shows its own waiting message


class FirstFrame:
    """Shows `drawing` until Textual takes over the terminal.  Keys typed meanwhile stay queued, without echo."""

    def __init__(self, look: DrawContext, drawing: str) -> None:
        self.look = look
        self.replaced = threading.Event()
        self.modes: list[Any] | None = termios.tcgetattr(0)  # as they were; None once Textual has to restore them
        quiet = termios.tcgetattr(0)
        quiet[tty.LFLAG] &= ~(termios.ECHO | termios.ICANON | termios.ISIG)
        quiet[tty.IFLAG] &= ~termios.ICRNL
        termios.tcsetattr(0, termios.TCSANOW, quiet)
        print(_BEGIN + drawing, end="", flush=True)

    def close(self) -> None:
        """Restore the terminal if the app never started."""
        if self.modes is not None:
            with suppress(OSError, termios.error):  # it has gone away
                termios.tcsetattr(0, termios.TCSAFLUSH, self.modes)
                print(_END, end="", flush=True)


async def show_first(client: Client, memory: SavedLayouts, node: int, plain: bool) -> FirstFrame | None:
    """Draw the cluster screen before Textual loads, with the cursor on `node`. Return None if nothing was drawn."""
    width, height = shutil.get_terminal_size()
    state = memory.states.get("cluster", {})
    if state.get("filter") or width < frame.TINY[0] or height < frame.TINY[1] or not sys.stderr.isatty():
        return None
    try:
        async with asyncio.timeout(ANSWER_S):
            look = await _look(client, node)
    except (OmError, TimeoutError, StopAsyncIteration):
        return None
    env = os.environ
    colours = colour_depth(env)
    tokens = palette(pick_theme(env, memory.theme), colours)
    paint = Paint(tokens, colours, no_color="NO_COLOR" in env, ascii_only=plain or needs_ascii(env))
    rows = ((y, 0, width) for y in range(height))
    return FirstFrame(look, written(first_sheet(look, state, width, height), paint, rows, colours))


async def _look(client: Client, node: int) -> DrawContext:
    async with aclosing(cast(Any, client.snapshots())) as views:
        view = await anext(views)
    book, now = MetricHistory(), time.time()
    book.seed(await client.history(), now)
    return DrawContext(view, book, Moments(), now, node=node or view.number)


def first_sheet(look: DrawContext, state: State, width: int, height: int) -> Sheet:
    """Draw the Cluster screen, with header and footer, on a new sheet in the stored layout `state`."""
    sheet, picture, nodes = Sheet(width, height), ClusterPicture(), len(look.view.nodes)
    picture.restore(state)
    picture.draw(sheet, look)
    frame.header(sheet, "cluster", look, frame.cluster_state(look.view), look.now)
    frame.draw_footer(sheet, Situation("cluster", nodes=nodes, rows=nodes, layout=picture.shown, cards_fit=picture.fit))
    return sheet
