"""The carriage returns of a terminal are told from a program's own."""

import pytest

from omview.terminal.line_ends import WithoutReturns

WRITTEN = b"a,1\nb,2\r\n50%\r99%\r"


@pytest.mark.parametrize("cut", range(len(WRITTEN) + 2))
def test_only_the_returns_of_the_terminal_go_wherever_its_output_is_divided(cut):
    shown, ends = WRITTEN.replace(b"\n", b"\r\n"), WithoutReturns()
    assert ends.convert(shown[:cut], False) + ends.convert(shown[cut:], False) + ends.convert(b"", True) == WRITTEN
