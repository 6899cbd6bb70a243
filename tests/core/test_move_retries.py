"""Which failures a move gets past by itself."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from omcore.errors import IN_A_MOMENT, NotMovable, PeerUnreachable
from omcore.migration import retry
from omcore.types import Pace

BUSY, GPU = NotMovable("a caller waits", f"birch says: {IN_A_MOMENT}"), NotMovable("it holds a GPU")


@pytest.mark.parametrize(
    ("failures", "told"),
    [([GPU], GPU), ([BUSY, GPU], GPU), ([BUSY] * 4, BUSY), ([BUSY, PeerUnreachable("down")], BUSY)],
)
async def test_only_momentary_obstacles_get_more_tries(
    failures: list[Exception], told: NotMovable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "PAUSE_S", 0)
    move = AsyncMock(side_effect=failures)
    with pytest.raises(NotMovable, match=told.text):
        await retry.with_retries(move, "check", Pace())
    assert move.await_count == len(failures)
