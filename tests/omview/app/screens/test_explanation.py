"""What screen 6 says of a move beside its forecast."""

import pytest

from omcore.types import JobId, MoveView, Step, replace
from omview.widgets.explanation import _draw_outcome
from omview.widgets.sheet import Sheet

MOVE = MoveView("m", JobId("j"), "povray", "ana", 1, 2, Step.DONE, 9.0, forecast_freeze_s=1.9, forecast_total_s=4.0)


@pytest.mark.parametrize(
    ("freeze_s", "total_s", "word"), [(1.7, 4.5, "as"), (0.65, 4.0, "faster than"), (0.65, 7.0, "slower than")]
)
def test_a_move_is_as_forecast_only_near_it(freeze_s: float, total_s: float, word: str) -> None:
    sheet = Sheet(70, 5)
    _draw_outcome(sheet, 0, 0, 70, replace(MOVE, freeze_s=freeze_s, total_s=total_s))
    assert f" {word} forecast" in sheet.text().splitlines()[0]
