"""How the app shows a move that copies memory ahead."""

from omcore.types import CopiedAhead, JobId, MoveView, Step, replace
from omview import format as fmt
from omview.widgets.moves import running_words, steps_line
from omview.widgets.sheet import Sheet

GIB = 1 << 30
AHEAD = CopiedAhead(1, GIB, 2 * GIB, 110 << 20)
MOVE = MoveView("m", JobId("f" * 32), "big", "ana", 1, 2, Step.PREPARE, 9.0, GIB, 2 * GIB, ahead=AHEAD)


def steps(move: MoveView) -> str:
    sheet = Sheet(90, 1)
    steps_line(sheet, 0, 0, 90, move)
    return sheet.text()


def test_the_stage_has_bytes_and_rate_while_the_job_runs() -> None:
    assert "» copy ahead" in steps(MOVE)
    assert fmt.moved(MOVE) == "1.0 of 2.0 GiB, 110 MiB/s"
    assert running_words(MOVE)[0][0] == "still running"
    assert "✓ copy ahead  ✓ freeze  » ship" in steps(replace(MOVE, step=Step.SHIP))
    assert "copy ahead" not in steps(replace(MOVE, ahead=None))
