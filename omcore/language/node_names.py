"""Validates node names.  A name must not look like a node number or a key (64 hexadecimal digits)."""

from __future__ import annotations

import re

from omcore.common.text import NODE_LIMIT
from omcore.errors import UsageError

RESERVED = ("home", "best", "all", "any", "none")
"""Commands take these words in the place of a node."""


def usable_name(name: str) -> str:
    """Return `name`, adjusted so that it is unambiguous and needs no shell quoting."""
    plain = re.sub(r"[^\w.-]", "-", name[:NODE_LIMIT])
    if plain in RESERVED or re.fullmatch(r"\d*|[0-9a-f]{64}|-.*", plain):
        return f"node-{plain}"[:NODE_LIMIT]
    return plain


def is_alias(name: str) -> bool:
    """Return whether an ssh alias, address or domain name can stand for a node without meaning something else."""
    return re.fullmatch(r"\w[\w.:%-]{0,63}|::1", name) is not None and not (
        name in RESERVED or re.fullmatch(r"\d+|[0-9a-f]{64}", name)
    )


def check_name(name: str) -> None:
    """Raise `UsageError` if a node name chosen by the user is reserved or ambiguous."""
    if (usable := usable_name(name)) != name:
        raise UsageError(
            f"A node cannot be called {name}: numbers, keys and the words {', '.join(RESERVED)} mean something else.",
            f"omview serve --name {usable}",
        )
