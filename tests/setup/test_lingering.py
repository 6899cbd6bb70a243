"""What is asked of systemd so that an engine outlives its login, and what people are told."""

from __future__ import annotations

from pathlib import Path

import pytest

from omcore.setup.local.linger import SCOPE, linger

LOGINCTL = """#!/bin/sh
echo "$@" >> {place}/asked
case $1 in show-user) echo {now};; enable-linger) exit {enabled};; esac
"""


@pytest.mark.parametrize(
    ("now", "enabled", "scope", "asked", "told", "words"),
    [
        ("yes", 1, 0, False, False, SCOPE),
        ("no", 0, 0, True, False, SCOPE),
        ("no", 1, 0, True, True, ()),
        ("no", 0, 1, True, False, ()),
    ],
)
def test_it_is_asked_for_once_and_a_refusal_is_told(
    now: str,
    enabled: int,
    scope: int,
    asked: bool,
    told: bool,
    words: tuple[str, ...],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, text in (
        ("loginctl", LOGINCTL.format(place=tmp_path, now=now, enabled=enabled)),
        ("systemd-run", f"#!/bin/sh\nexit {scope}\n"),
    ):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    found = linger(booted=tmp_path)
    assert ("enable-linger" in (tmp_path / "asked").read_text()) is asked
    assert ("loginctl enable-linger" in found.note) is told
    assert found.words == words


def test_without_systemd_nothing_is_asked_and_nothing_said(tmp_path: Path) -> None:
    found = linger(booted=tmp_path / "none")
    assert (found.words, found.note) == ((), "")
