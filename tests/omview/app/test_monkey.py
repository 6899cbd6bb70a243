"""The face bears whatever is done to it; `make monkey` does ten times as much, and more seeds."""

from __future__ import annotations

from collections import deque
from pathlib import Path

import pytest

from tests.omview.app import monkey


@pytest.mark.long
@pytest.mark.slow
async def test_nothing_that_is_pressed_clicked_or_heard_breaks_the_face(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # for the screenshots that it takes
    story: deque[str] = deque(maxlen=20)
    assert await monkey.play(seed=7, deeds=500, story=story.append), story
