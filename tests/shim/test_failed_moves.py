"""A move that fails, wherever it does, leaves a program as it was: as root and as an ordinary user."""

from __future__ import annotations

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import failed_moves

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


async def test_nothing_shows_of_a_move_that_failed() -> None:
    await failed_moves.every_way()


@pytest.mark.long
@pytest.mark.parametrize("scene", [pytest.param("every_way", marks=AS_USER)])
def test_nothing_shows_of_one_to_an_ordinary_user(scene: str) -> None:
    run_as_user("failed_moves", scene)
