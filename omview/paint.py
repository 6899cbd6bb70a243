"""Colours: named tokens, the themes that define them, and `Paint`, which turns a token into a style.

Drawing code names a colour by a *spec*: a token and flags, such as `"busy"`, `"text b"` or `"calm:2/3"` (two thirds of
the way along the band that leads up to that colour).  The background is a token of its own.  No other module has
colours.  Nothing here loads Textual, so the first frame can use it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rich.color import Color as RichColor
from rich.color import blend_rgb
from rich.color_triplet import ColorTriplet
from rich.style import Style

_NAMES: Final = (
    "bg surface panel line text muted faint accent sel selrow own guest move calm busy hot bad mem sys busybar hotbar "
    "fill-calm fill-busy fill-hot fill-guest fill-mem h0 h1 h2 h3 h4 h5 h6 h7"
).split()
_NIGHT: Final = (
    "#0b1117 #111a23 #182430 #26343f #dbe4ea #8fa1ad #627683 #62d6c4 #173f4a #13303a #5aa0ff #e2b6f7 #f5e3a1 #4e9fe0 "
    "#f4ae45 #f2614a #ff6b6b #58c3c9 #5d7586 #f4ae45 #f2614a #1b4568 #6a4a12 #74281c #4d3a5e #17474f #101b25 #15293a "
    "#193a58 #1e4f7d #2a6da8 #f3c969 #e88a3c #d64a34"
).split()
_DAY: Final = (
    "#faf8f3 #f2efe7 #e7e3d8 #d0cabb #1d2a33 #55646e #7b868c #007466 #bfe3dc #d9ece7 #1463d8 #64277e #7d6a00 #3a80c0 "
    "#9c5600 #a82a12 #b81f2e #0b6f70 #8796a0 #d98a1a #cf3d20 #bcd9f0 #f8dfae #f2b9a4 #dccbf0 #b9dfe1 #f2efe7 #dfe8ee "
    "#c4dcef #9cc5e8 #6ba8da #f4d27a #e89a4e #c9482e"
).split()
_MONO: Final = (
    "#0c0c0c #141414 #1e1e1e #3a3a3a #dedede #a0a0a0 #787878 #ffffff #4a4a4a #303030 #b0b0b0 #e0e0e0 #ffffff #a0a0a0 "
    "#e8e8e8 #ffffff #ffffff #b0b0b0 #707070 #c8c8c8 #ffffff #404040 #707070 #909090 #505050 #404040 #141414 #1e1e1e "
    "#2c2c2c #3c3c3c #505050 #a8a8a8 #cccccc #f0f0f0"
).split()
_SIXTEEN: Final = tuple(
    int(n) for n in "0 0 0 8 7 7 8 14 4 4 12 13 11 12 11 9 9 14 8 11 9 12 11 9 13 14 0 0 4 4 6 11 3 9".split()
)
_BAND: Final = {
    "calm": "fill-calm",
    "busybar": "fill-busy",
    "hotbar": "fill-hot",
    "own": "fill-calm",
    "guest": "fill-guest",
    "move": "fill-busy",
    "mem": "fill-mem",
}
_NO_COLOUR_BOLD: Final = frozenset({"accent", "move", "busy", "hot", "bad", "busybar", "hotbar"})
_NO_COLOUR_DIM: Final = frozenset({"line", "faint", "sys"})

DEFAULT_THEME: Final = "om-night"
SIXTEEN_THEME: Final = "om-16"

TOKENS: Final = {
    name: dict(zip(_NAMES, values, strict=True))
    for name, values in ((DEFAULT_THEME, _NIGHT), ("om-day", _DAY), ("mono", _MONO))
}
"""The colour of each token, by theme.  The 16-colour theme is absent, because it uses the terminal's palette."""
TOKENS["om-contrast"] = TOKENS[DEFAULT_THEME] | {"bg": "#000000", "faint": TOKENS[DEFAULT_THEME]["muted"]}


def pick_theme(environ: Mapping[str, str], wanted: str = "") -> str:
    """Return the theme `wanted` or the default; the 16-colour theme with NO_COLOR, or if the terminal has no more."""
    term = environ.get("TERM", "")
    many = "256" in term or "direct" in term or environ.get("COLORTERM", "") in {"truecolor", "24bit"}
    if not many or "NO_COLOR" in environ or wanted == SIXTEEN_THEME:
        return SIXTEEN_THEME
    return wanted if wanted in TOKENS else DEFAULT_THEME


def needs_ascii(environ: Mapping[str, str]) -> bool:
    """True if only ASCII can be drawn: on the Linux console, or without a UTF-8 locale."""
    locale = environ.get("LC_ALL") or environ.get("LC_CTYPE") or environ.get("LANG") or ""
    return environ.get("TERM", "") in {"linux", "vt100", "dumb"} or "utf" not in locale.lower()


class Paint:
    """Styles of one theme.  `paint(spec, ground)` is cached, so drawing costs a dictionary look-up."""

    def __init__(self, tokens: Mapping[str, str], *, no_color: bool = False, ascii_only: bool = False) -> None:
        self.ascii_only = ascii_only
        self.no_color = no_color
        self.sixteen = not tokens
        self._tokens = tokens
        self._cache: dict[tuple[str, str], Style] = {}

    def __call__(self, spec: str, ground: str) -> Style:
        """Return the Rich style for a spec such as `text b` on a background such as `selrow`; "" is the plain one."""
        style = self._cache.get((spec, ground))
        if style is None:
            style = self._cache[spec, ground] = self._make(spec, ground or "bg")
        return style

    def rgb(self, token: str) -> tuple[int, int, int]:
        """Return a colour token as (red, green, blue), for plotext.  ANSI colours get their customary values."""
        red, green, blue = self._triplet(token)
        return red, green, blue

    def _triplet(self, token: str) -> ColorTriplet:
        return self._ground(token).get_truecolor()

    def _make(self, spec: str, ground: str) -> Style:
        token, *flags = spec.split()
        bold, italic = "b" in flags, "i" in flags
        if self.sixteen and not self.no_color and token == "bg":
            bold = False  # many terminals draw bold black as grey
        chosen = ground in {"sel", "selrow", "accent"}
        if self.no_color:
            band = token.partition(":")[0]
            return Style(
                bold=bold or band in _NO_COLOUR_BOLD,
                dim=not chosen and band in _NO_COLOUR_DIM,
                italic=italic,
                reverse=chosen or ground == "move",
                underline="u" in flags,
            )
        return Style(
            color=self._ink(token, chosen),
            bgcolor=self._ground(ground),
            bold=bold,
            italic=italic,
            underline="u" in flags,
        )

    def _ground(self, ground: str) -> RichColor:
        ground = "sel" if ground == "button" else ground  # where there is no colour only the chosen one is reversed
        if self.sixteen:
            return RichColor.from_ansi(_SIXTEEN[_NAMES.index("bg" if ground == "strip" else ground)])
        return RichColor.parse(self._tokens[ground])

    def _ink(self, token: str, chosen: bool) -> RichColor:
        name, _, part = token.partition(":")
        if self.sixteen:
            number = _SIXTEEN[_NAMES.index(name)]
            if chosen:  # red, amber and grey cannot be read on blue
                number = {9: 15, 11: 15, 8: 7, 12: 14}.get(number, number)
            return RichColor.from_ansi(number)
        colour = self._triplet(name)
        if part:
            step, of = (int(n) for n in part.split("/"))
            colour = blend_rgb(self._triplet(_BAND[name]), colour, 0.5 + 0.5 * step / of)
        return RichColor.parse(colour.hex)
