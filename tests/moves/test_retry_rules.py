"""Which failures a move gets past by itself."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from omcore.errors import IN_A_MOMENT, TRANSIENT, NotMovable, PeerUnreachable
from omcore.moves.driver import retry
from omcore.protocol.messages import Examined
from omcore.types import Check, Movable, Pace

BUSY, GPU = NotMovable("a caller waits", "Give it a second.", code=TRANSIENT), NotMovable("it holds a GPU", IN_A_MOMENT)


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
        await retry.with_retries(move, Pace())
    assert move.await_count == len(failures)


@pytest.mark.parametrize(("found", "looks"), [(["", BUSY], 1), ([BUSY, ""], 2), ([BUSY, GPU, ""], 2), ([BUSY] * 5, 4)])
async def test_can_move_looks_as_often_as_a_move_tries(
    found: list[NotMovable | str], looks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "PAUSE_S", 0)
    checks = [
        (Check.refusal("", one.text, one.hint, one.transient),) if isinstance(one, NotMovable) else () for one in found
    ]
    answers = [Examined(Movable.YES, one, b"", 0, 0.0) for one in checks]
    assert await retry.with_looks(AsyncMock(side_effect=answers)) is answers[looks - 1]
