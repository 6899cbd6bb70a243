"""Text can be read in every theme, however many colours the terminal has."""

from itertools import product

import pytest
from rich.color import Color, ColorSystem
from rich.style import Style

from omview.paint import Paint, pick_theme
from omview.palettes import DEPTHS, THEME_NAMES, palette
from omview.widgets.pen import change

XTERM = (
    "000000 cd0000 00cd00 cdcd00 0000ee cd00cd 00cdcd e5e5e5 7f7f7f ff0000 00ff00 ffff00 5c5cff ff00ff 00ffff ffffff"
)
INKS = ("text", "muted", "faint", "accent", "own", "guest", "move", "calm", "busy", "hot", "bad", "mem")
TEXT = (
    *product(INKS, ("bg", "surface", "panel", "sel", "selrow", "button")),
    *product(["bg"], ("accent", "move")),
    *product(["text"], ("h0", "h1", "h2", "h3", "h4")),
    *product(["onheat"], ("h5", "h6", "h7")),
)
GRAPHS = tuple(product(("sys", "busybar", "hotbar"), ("bg", "surface")))


def luminance(colour):
    parts = (part / 255 for part in colour.triplet or bytes.fromhex(XTERM.split()[colour.number]))
    red, green, blue = (part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


def contrast(style):
    dark, light = sorted(map(luminance, (style.color, style.bgcolor)))
    return (light + 0.05) / (dark + 0.05)


@pytest.mark.parametrize(("theme", "depth"), [*product(THEME_NAMES, DEPTHS)])
def test_text_and_graphs_stand_out_from_every_background(theme, depth):
    paint = Paint(palette(theme, depth), depth)
    assert [pair for pair in TEXT if contrast(paint(*pair)) < 4.5] == []
    assert [pair for pair in GRAPHS if contrast(paint(*pair)) < 3] == []
    assert paint("text", "sel").bgcolor != paint("text", "panel").bgcolor


def test_each_of_the_256_colours_reaches_the_terminal_unchanged():
    for number in range(16, 256):
        style = Style(color=Color.from_ansi(number).get_truecolor().hex)
        assert change(None, style, ColorSystem.EIGHT_BIT) == f"\x1b[38;5;{number}m"


def test_the_dimmed_screen_behind_a_dialog_is_grey_and_not_navy():
    assert change(None, Style(bgcolor="#182430"), ColorSystem.EIGHT_BIT) == "\x1b[48;5;235m"


def test_charts_have_no_stripes_in_256_colours():
    paint = Paint(palette("om-night", "256"), "256")
    assert paint("calm:1/3", "bg") == paint("calm", "bg")


def test_a_chosen_theme_is_kept_with_16_colours():
    assert pick_theme({"TERM": "xterm"}, "om-day") == "om-day"
