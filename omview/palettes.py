"""The colour of each token, for each theme and for terminals with true colour, 256 colours or 16.

Rounding true colours to 256 turns dark greys into navy and teal, so each depth has a palette of its own.
"""

from __future__ import annotations

from typing import Final

from rich.color import Color

DEFAULT_THEME: Final = "om-night"
SIXTEEN_THEME: Final = "om-16"
THEME_NAMES: Final = (DEFAULT_THEME, "om-day", "om-contrast", SIXTEEN_THEME, "mono")
DEPTHS: Final = ("truecolor", "256", "standard")
"""Rich's names for what a terminal can show."""

# `onsel` is for text that would be too weak on a selected row, `onheat` for text on `h5` to `h7`.
_TABLE: Final = """
            om-night          om-day            om-contrast       mono
bg          #0b1117 233  0    #faf8f3 231 15    #000000  16  0    #0c0c0c 232  0
surface     #111a23 234  0    #f2efe7 255 15    #111a23 233  0    #141414 233  0
panel       #182430 235  0    #e7e3d8 254 15    #182430 234  0    #1e1e1e 234  0
sel         #143844 237  4    #c6e8e1 159 14    #143844 237 15    #3a3a3a 237  7
selrow      #13303a 237  4    #d9ece7 195 14    #13303a 237 15    #303030 236  7
line        #2c3c49 239  8    #d0cabb 250  7    #4a5d6b 241  7    #444444 238  8
text        #dbe4ea 254 15    #1d2a33 234  0    #ffffff 231 15    #dedede 253 15
muted       #9fb0bb 249  7    #46545e 238  0    #c3cfd7 252 15    #acacac 249  7
faint       #7b8e9b 246  7    #5a666d 241  0    #9fb0bb 249  7    #8a8a8a 245  7
onsel       #9fb0bb 249 15    #46545e 238  0    #c3cfd7 252  0    #acacac 249  0
accent      #62d6c4  80 14    #006c5f  23  4    #62d6c4  87 14    #ffffff 231 15
own         #5aa0ff  75  6    #1259c4  25  4    #74b0ff  75  6    #b0b0b0 249  7
guest       #e2b6f7 183 13    #64277e  90  5    #e2b6f7 219 13    #e0e0e0 254 15
move        #f5e3a1 223 11    #6f5e00  58  5    #f5e3a1 229 11    #ffffff 231 15
calm        #56a6e6  75  6    #24649e  25  4    #56a6e6  75  6    #a8a8a8 248  7
busy        #f4ae45 215 11    #8f4f00  94  5    #f4ae45 214 11    #e8e8e8 254 15
hot         #ff7a63 209  9    #a82a12 124  1    #ff7a63 209  9    #ffffff 231 15
bad         #ff7b7b 210  9    #b81f2e 124  1    #ff7b7b 210  9    #ffffff 231 15
mem         #62cfa8  79 10    #0b6b52  22  0    #62cfa8  79 10    #b0b0b0 249  7
sys         #5d7586 243  8    #76858f 244  8    #8fa1ad 246  7    #707070 243  8
busybar     #f4ae45 215 11    #b56f0a 130  5    #f4ae45 214 11    #c8c8c8 251  7
hotbar      #f2614a 203  9    #cf3d20 160  1    #f2614a 203  9    #ffffff 231 15
fill-calm   #1b4568  24  6    #bcd9f0 153  4    #1b4568  24  6    #404040 238  7
fill-busy   #6a4a12  94 11    #f8dfae 223  5    #6a4a12  94 11    #707070 242  7
fill-hot    #74281c  88  9    #f2b9a4 217  1    #74281c  88  9    #909090 246 15
fill-guest  #4d3a5e  60 13    #dccbf0 183  5    #4d3a5e  60 13    #505050 239 15
fill-mem    #17474f  23 10    #b9dfe1 152  0    #17474f  23 10    #404040 238  7
h0          #101b25 234  0    #f2efe7 255 15    #101b25 233  0    #141414 233  0
h1          #15293a 236  0    #dfe8ee 195 15    #15293a 235  0    #1e1e1e 234  0
h2          #193a58 238  4    #c4dcef 153  7    #193a58 237  4    #2c2c2c 236  0
h3          #1e4f7d  24  4    #9cc5e8 117 14    #1e4f7d  24  4    #3c3c3c 237  0
h4          #26649c  25 12    #6ba8da  75  6    #26649c  25 12    #505050 239  0
h5          #f3c969 221 11    #f4d27a 222 11    #f3c969 221 11    #a8a8a8 248  8
h6          #e88a3c 208  3    #e89a4e 215  3    #e88a3c 208  3    #cccccc 252  7
h7          #e0543e 203  9    #e0644a 203  9    #e0543e 203  9    #f0f0f0 255 15
onheat      #0b1117 233  0    #0b1117 233  0    #000000  16  0    #0c0c0c 232  0
"""


def palette(theme: str, depth: str | None) -> dict[str, str]:
    """Return a theme's colours by token: `#rrggbb`, or `color(N)` for one of the terminal's own 16."""
    if theme == SIXTEEN_THEME:
        theme, depth = DEFAULT_THEME, "standard"
    themes, *rows = map(str.split, _TABLE.strip().splitlines())
    column = 1 + len(DEPTHS) * themes.index(theme) + DEPTHS.index(depth if depth in DEPTHS else "standard")
    return {row[0]: _colour(row[column]) for row in rows}


def _colour(entry: str) -> str:
    if entry.startswith("#"):
        return entry
    return f"color({entry})" if int(entry) < 16 else Color.from_ansi(int(entry)).get_truecolor().hex
