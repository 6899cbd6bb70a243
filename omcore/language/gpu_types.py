"""Matches a type of GPU, as in `--gres=gpu:a100:1`, against the name of a card.  Pure."""

from __future__ import annotations

import re

_WORD = re.compile(r"[a-z0-9]+")


def is_of_type(name: str, wanted: str) -> bool:
    """Return whether each word of a type is one or more whole words of the name; "" stands for any card.

    So rtx3090 is a "GeForce RTX 3090" and a100_80gb an "A100-SXM4-80GB", but an a10 is no "A100".
    """
    words = _WORD.findall(name.lower())
    runs = {"".join(words[first:end]) for first in range(len(words)) for end in range(first + 1, len(words) + 1)}
    return runs.issuperset(_WORD.findall(wanted.lower()))
