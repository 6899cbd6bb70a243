"""`Paint` turns the name of a colour into a style.

Drawing code names a colour by a *spec*: a token and flags, such as `"busy"`, `"text b"` or `"calm:2/3"` (two thirds of
the way along the band that leads up to that colour).  The background is a token of its own.  The colours are in
`palettes.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rich.color import Color as RichColor
from rich.color import blend_rgb
from rich.color_triplet import ColorTriplet
from rich.style import Style

from omview.palettes import DEFAULT_THEME, SIXTEEN_THEME, THEME_NAMES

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


def colour_depth(environ: Mapping[str, str]) -> str:
    """Return how many colours the terminal has, as one of `palettes.DEPTHS`."""
    if environ.get("COLORTERM", "") in {"truecolor", "24bit"}:
        return "truecolor"
    return "256" if environ.get("TERM", "").endswith(("-256color", "-kitty")) else "standard"  # as Rich decides


def pick_theme(environ: Mapping[str, str], wanted: str = "") -> str:
    """Return the theme `wanted`, or the default for this terminal; always the 16-colour theme with NO_COLOR."""
    if "NO_COLOR" in environ:
        return SIXTEEN_THEME
    if wanted in THEME_NAMES:
        return wanted
    return SIXTEEN_THEME if colour_depth(environ) == "standard" else DEFAULT_THEME


def needs_ascii(environ: Mapping[str, str]) -> bool:
    """True if only ASCII can be drawn: on the Linux console, or without a UTF-8 locale."""
    locale = environ.get("LC_ALL") or environ.get("LC_CTYPE") or environ.get("LANG") or ""
    return environ.get("TERM", "") in {"linux", "vt100", "dumb"} or "utf" not in locale.lower()


class Paint:
    """Styles of one theme.  `paint(spec, ground)` is cached, so drawing costs a dictionary look-up."""

    def __init__(
        self, tokens: Mapping[str, str], depth: str = "truecolor", *, no_color: bool = False, ascii_only: bool = False
    ) -> None:
        self.ascii_only = ascii_only
        self.no_color = no_color
        self.sixteen = tokens["bg"].startswith("color(")
        self._shades = depth == "truecolor" and not self.sixteen  # with fewer colours, shades become stripes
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
        ink = self._ink(token, ground in {"sel", "selrow", "button"})
        return Style(
            color=ink,
            bgcolor=self._ground(ground),
            bold=bold and ink.number != 0,  # many terminals draw bold black as grey
            italic=italic,
            underline="u" in flags,
        )

    def _ground(self, ground: str) -> RichColor:
        ground = "sel" if ground == "button" else ground  # where there is no colour only the chosen one is reversed
        return RichColor.parse(self._tokens[ground])

    def _ink(self, token: str, selected: bool) -> RichColor:
        name, _, part = token.partition(":")
        if selected and (self.sixteen or name == "faint"):
            name = "onsel"
        if not part or not self._shades:
            return RichColor.parse(self._tokens[name])
        step, of = (int(n) for n in part.split("/"))
        return RichColor.parse(blend_rgb(self._triplet(_BAND[name]), self._triplet(name), 0.7 + 0.3 * step / of).hex)
