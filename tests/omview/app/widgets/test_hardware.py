"""Each core with its past: as a line while they fit, then as an upright bar, then several in one."""

import pytest

from omcore.types import HardwareView
from omview.widgets.hardware import core_rows, draw_line, draw_past
from omview.widgets.sheet import Sheet

ROWS = 4


def drawn(view: HardwareView, width: int) -> list[str]:
    sheet = Sheet(width, ROWS + 1)
    draw_past(sheet, 0, 0, width, ROWS, view)
    return sheet.text().split("\n")


@pytest.mark.parametrize("width", [62, 102, 140])
@pytest.mark.parametrize("count", [1, 2, 4, 8, 16, 32, 128, 8192])
def test_all_cores_find_room_in_the_rows_that_are_kept_for_them(count: int, width: int) -> None:
    rows = core_rows(count, width, ROWS)
    assert rows <= ROWS
    lines = drawn(HardwareView((50.0,) * count, past=(bytes([50]) * count,) * 60), width)
    assert [bool(line) for line in lines] == [number < rows for number in range(ROWS + 1)]


def test_a_line_ends_with_now_and_grows_from_there() -> None:
    past = (bytes([0, 100]), bytes([100, 0]))
    assert drawn(HardwareView((7.0, 98.0), past=past), 40)[0].split() == ["0", "▁▇", "7%", "1", "▇▁", "98%"]


def test_of_many_cores_the_rows_go_back_in_time() -> None:
    past = tuple(bytes([100 if step < 20 else 0]) * 64 for step in range(60))
    lines = drawn(HardwareView((0.0,) * 64, past=past), 71)
    assert [line.split()[0] for line in lines[:ROWS]] == ["now", "3", "6", "10"]
    assert [line[-1] for line in lines[:ROWS]] == ["▁", "▁", "▁", "▇"]


def test_a_past_with_other_cores_is_not_drawn() -> None:
    assert drawn(HardwareView((7.0, 98.0), past=(bytes(5),)), 40)[0].split() == ["0", "7%", "1", "98%"]


def test_of_more_cores_than_cells_the_busiest_of_each_few_is_seen() -> None:
    sheet = Sheet(36, 1)
    draw_line(sheet, 0, 0, 36, HardwareView((0.0,) * 47 + (100.0,)))
    assert sheet.text() == "cores ▁▁▁▁▁▁▁▁▁▁▁▇"
