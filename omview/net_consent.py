"""Asks for a user's consent once per cluster, before their first job with `--net home`."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from omcore.common.paths import find_paths
from omcore.types import ClusterView

RISK = "With --net home, root of a node that runs the job can connect from this machine in your name."
QUESTION = "Allow that in this cluster?"


def is_needed(view: ClusterView) -> bool:
    """True if there are other nodes, and none of them was a member when this user said yes."""
    try:
        agreed = _note().read_text(errors="replace").split()
    except OSError:
        agreed = []
    others = {node.id for node in view.nodes if not node.me}
    return bool(others) and others.isdisjoint(agreed)


def remember(view: ClusterView) -> None:
    """Record the user's consent; if that fails, they are asked again."""
    with contextlib.suppress(OSError):
        _note().parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(_note(), "a", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            print(*(node.id for node in view.nodes), file=file)


def _note() -> Path:
    return find_paths().state / "net-home-agreed"
