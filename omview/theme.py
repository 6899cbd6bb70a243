"""The themes of `palettes.py` as Textual wants them, and the colours of Textual's own themes as tokens."""

from __future__ import annotations

from typing import Final

from textual.color import Color
from textual.css.stylesheet import Stylesheet
from textual.theme import Theme

from omview.palettes import SIXTEEN_THEME, THEME_NAMES, palette

_HEAT_SHARES: Final = (0.06, 0.14, 0.25, 0.38, 0.55)  # of a foreign theme's first colour, up to a load of 1.0


def themes(depth: str) -> list[Theme]:
    """Return our themes for a terminal of this colour depth."""
    return [_theme(name, depth, dark=name != "om-day") for name in THEME_NAMES]


def _theme(name: str, depth: str, dark: bool) -> Theme:
    if name == SIXTEEN_THEME or depth == "standard":
        return _ansi_theme(name, dark)
    token = palette(name, depth)
    return Theme(
        name=name,
        primary=token["accent"],
        secondary=token["own"],
        accent=token["move"],
        warning=token["busy"],
        error=token["bad"],
        success=token["accent"],
        foreground=token["text"],
        background=token["bg"],
        surface=token["surface"],
        panel=token["panel"],
        dark=dark,
    )


def _ansi_theme(name: str, dark: bool) -> Theme:
    ink, ground = ("ansi_white", "ansi_black") if dark else ("ansi_black", "ansi_bright_white")
    return Theme(
        name=name,
        dark=dark,
        primary="ansi_bright_cyan",
        secondary="ansi_bright_blue",
        accent="ansi_bright_yellow",
        warning="ansi_bright_yellow",
        error="ansi_bright_red",
        success="ansi_bright_cyan",
        foreground=ink,
        background=ground,
        surface=ground,
        panel=ground,
        boost=ground,
        ansi=True,
        variables={
            "ansi-background": ground,
            "ansi-foreground": ink,
            "border-blurred": ground,
            "block-cursor-foreground": ground,
            "block-cursor-background": ink,
            "input-cursor-background": ink,
            "input-cursor-foreground": ground,
            "input-cursor-text-style": "reverse",
            "input-selection-background": "ansi_blue",
            "input-selection-foreground": "ansi_bright_white",
            "screen-selection-background": "ansi_blue",
            "screen-selection-foreground": "ansi_bright_white",
        },
    )


class Styles(Stylesheet):
    """Style sheets that are parsed again only if colours have changed; Textual would parse them for each new screen."""

    def __init__(self, *, variables: dict[str, str]) -> None:
        super().__init__(variables=variables)
        self._colours = variables

    def set_variables(self, variables: dict[str, str]) -> None:
        """Set the colours of the theme, by name."""
        if variables != self._colours:
            self._colours = variables
            super().set_variables(variables)

    def reparse(self) -> None:
        """Parse the sheets again, unless their colours are unchanged."""
        self.parse()


def tokens_of(theme: Theme, depth: str = "truecolor") -> dict[str, str]:
    """Return the token colours of any Textual theme: our palette for it, or a mapping of its own colours."""
    if theme.name in THEME_NAMES:
        return palette(theme.name, depth)
    if theme.ansi:
        return palette(SIXTEEN_THEME, depth)
    base = theme.to_color_system().generate()
    ground, text = Color.parse(base["background"]), Color.parse(base["foreground"])

    def mixed(share: float) -> str:
        return ground.blend(text, share).hex6

    def fill(name: str) -> str:
        return Color.parse(base[name]).blend(ground, 0.6).hex6

    primary, error, warning = base["primary"], base["error"], base["warning"]
    return {
        "bg": ground.hex6, "surface": base["surface"], "panel": base["panel"], "line": mixed(0.2),
        "text": text.hex6, "muted": mixed(0.68), "faint": mixed(0.48), "accent": primary,
        "sel": ground.blend(Color.parse(primary), 0.35).hex6, "selrow": ground.blend(Color.parse(primary), 0.2).hex6,
        "own": base["secondary"], "guest": base["accent"], "move": base["accent"], "calm": primary,
        "busy": warning, "hot": error, "bad": error, "mem": base["success"], "sys": mixed(0.4),
        "busybar": warning, "hotbar": error, "fill-calm": fill("primary"), "fill-busy": fill("warning"),
        "fill-hot": fill("error"), "fill-guest": fill("accent"), "fill-mem": fill("success"),
        **{f"h{step}": ground.blend(Color.parse(primary), share).hex6 for step, share in enumerate(_HEAT_SHARES)},
        "h5": warning, "h6": Color.parse(warning).blend(Color.parse(error), 0.5).hex6, "h7": error,
        "onsel": mixed(0.68), "onheat": ground.hex6,
    }  # fmt: skip
