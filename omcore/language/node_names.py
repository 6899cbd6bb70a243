"""Names of nodes.  A word has one meaning: digits are a number, 64 hexadecimal digits a key, and neither is a name."""

from __future__ import annotations

import re

from omcore.common.text import NODE_LIMIT
from omcore.errors import UsageError

RESERVED = ("home", "best", "all", "any", "none")
"""Commands take these words in the place of a node."""


def usable_name(name: str) -> str:
    """Return the name under which a node is known: it means nothing else, and a shell takes it as one plain word."""
    plain = re.sub(r"[^\w.-]", "-", name[:NODE_LIMIT])
    if plain in RESERVED or re.fullmatch(r"\d*|[0-9a-f]{64}|-.*", plain):
        return f"node-{plain}"[:NODE_LIMIT]
    return plain


def check_name(name: str) -> None:
    """Raise `UsageError` for a name that somebody chose and that would mean something else."""
    if (usable := usable_name(name)) != name:
        raise UsageError(
            f"A node cannot be called {name}: numbers, keys and the words {', '.join(RESERVED)} mean something else.",
            f"omview serve --name {usable}",
        )
