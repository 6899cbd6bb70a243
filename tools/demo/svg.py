"""Writes what the app shows as SVG: one picture, or an animation that needs no script.

Dots, blocks and lines become shapes, because a browser's fonts give them other widths than letters.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import lru_cache
from html import escape
from itertools import chain, groupby

from rich.cells import cell_len
from rich.color import Color, ColorSystem
from rich.segment import Segment
from rich.style import Style
from textual._compositor import LayoutUpdate

from omview.app import OmView
from omview.widgets.dots import BITS, BLANK
from omview.widgets.pen import reduced

Frame = tuple[str, ...]
"""The SVG elements of each row."""
WIDE, HIGH, MARGIN = 10, 20, 10  # pixels of a cell, and around all
_BOXES = {  # left, top, width, height
    "─": (0, 10, 10, 1),
    "━": (0, 9, 10, 3),
    "╸": (0, 9, 5, 3),
    "│": (5, 0, 1, 20),
    "┃": (4, 0, 3, 20),
    "▌": (0, 0, 5, 20),
    **{sign: (0, 20 - 2.5 * eighths, 10, 2.5 * eighths) for eighths, sign in enumerate("▁▂▃▄▅▆▇█", 1)},
}
_PIECES = re.compile(r"(?P<dots>[⠀-⣿]+)|([─━▁-█])\2*|[!-~]+(?: [!-~]+)*|\S")
_STYLE = (
    'text{font:16.6px "DejaVu Sans Mono",Menlo,Consolas,monospace}.b{font-weight:700}.i{font-style:italic}'
    "rect{shape-rendering:crispEdges}path{stroke-width:3.4;stroke-linecap:round;stroke-dasharray:0 5}"
)


def frame_of(app: OmView, system: ColorSystem = ColorSystem.TRUECOLOR) -> Frame:
    """Return what a terminal with these colours shows now."""
    update = app.screen._compositor.render_update(full=True, screen_stack=app._background_screens)
    assert isinstance(update, LayoutUpdate)
    return tuple(row_of(tuple(chain(*line)), system) for line in update.strips)


@lru_cache(maxsize=256)  # a recording must not add to the load that it shows
def row_of(segments: tuple[Segment, ...], system: ColorSystem = ColorSystem.TRUECOLOR) -> str:
    """Return the elements of one row."""

    def code(colour: Color | None) -> str:
        return reduced(colour or Color.default(), system).get_truecolor().hex

    grounds: list[str] = []
    inks: dict[str, str] = defaultdict(str)
    dots: dict[str, str] = defaultdict(str)
    for text, given, _ in Segment.filter_control(segments):
        style = given or Style.null()
        for piece in _PIECES.finditer(text):
            x = (len(grounds) + cell_len(text[: piece.start()])) * WIDE
            if piece["dots"]:
                dots[code(style.color)] += "".join(_dots(x, piece[0]))
            else:
                inks[code(style.color)] += _element(x, piece[0], style)
        grounds += [code(style.bgcolor)] * cell_len(text)
    found, x = [], 0
    for ground, run in groupby(grounds):
        width = len(list(run)) * WIDE
        found.append(f'<rect x="{x}" width="{width}" height="{HIGH}" fill="{ground}"/>')
        x += width
    found += (f'<g fill="{ink}">{elements}</g>' for ink, elements in inks.items())
    found += (f'<path stroke="{ink}" d="{path}"/>' for ink, path in dots.items())
    return "".join(found)


def _dots(x: int, text: str) -> Iterator[str]:
    """Yield a stroke for each run of dots; the style sheet makes it dotted."""
    for row in range(4):
        line = "".join(".x"[bool(ord(sign) - BLANK & side[row])] for sign in text for side in BITS)
        for run in re.finditer("x+", line):
            yield f"M{x + 2 + 5 * run.start()} {17 - 5 * row}h{5 * len(run[0]) - 4}"


def _element(x: int, text: str, style: Style) -> str:
    if text[0] in _BOXES:
        left, top, width, height = _BOXES[text[0]]
        return f'<rect x="{x + left}" y="{top:g}" width="{width * len(text)}" height="{height:g}"/>'
    classes = " ".join("b" * bool(style.bold) + "i" * bool(style.italic))
    more = f' class="{classes}"' * bool(classes) + f' textLength="{len(text) * WIDE}"' * (len(text) > 1)
    return f'<text x="{x}" y="16"{more}>{escape(text)}</text>'


def picture(frames: Sequence[Frame], columns: int, ground: str, frame_s: float = 1.0) -> str:
    """Return an SVG file that shows the frames in a loop.  A row is stored once for as long as it stays the same."""
    width, height = columns * WIDE + 2 * MARGIN, len(frames[0]) * HIGH + 2 * MARGIN
    body = []
    for y, versions in enumerate(zip(*frames, strict=True)):
        start = 0
        for row, run in groupby(versions):
            end = start + len(list(run))
            timing = (
                f'<animate attributeName="display" values="none;inline;none" dur="{len(frames) * frame_s:g}s" '
                f'keyTimes="0;{start / len(frames):.4f};{end / len(frames):.4f}" repeatCount="indefinite" '
                'calcMode="discrete"/>'
            ) * (end - start < len(frames))
            hidden = ' display="none"' * (end < len(frames))  # a viewer without animation shows the last frame
            body.append(f'<g transform="translate({MARGIN} {MARGIN + y * HIGH})"{hidden}>{timing}{row}</g>\n')
            start = end
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">'
        f'<style>{_STYLE}</style><rect width="100%" height="100%" rx="8" fill="{ground}"/>\n{"".join(body)}</svg>\n'
    )
