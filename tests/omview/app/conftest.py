"""Every test of the face sees the same terminal and keys, whatever came before it."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from omview import commands


@pytest.fixture(autouse=True)
def _usual_keys() -> Iterator[None]:
    """An app installs its user's keys for the whole process."""
    yield
    commands.use(commands.COMMANDS)


@pytest.fixture(autouse=True)
def _terminal(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in ("NO_COLOR", "COLORTERM", "LC_ALL", "LC_CTYPE"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (("TERM", "xterm-256color"), ("LANG", "C.UTF-8"), ("TZ", "UTC")):
        monkeypatch.setenv(name, value)
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()
