"""What the reader of a list gets of a task that runs several times."""

import pytest

from omview.terminal.printed_once import PrintedOnce


@pytest.mark.parametrize(
    ("runs", "wanted", "differs"),
    [
        (["a b"], "ab", False),
        (["", "a"], "a", False),
        (["a b", "abc d"], "abcd", False),
        (["ab", "a b c"], "abc", False),
        (["abc", "a", "ab cd"], "abcd", False),
        (["a", "a b", "a b c"], "abc", False),
        (["a b", "a x y"], "abxy", True),
        (["ab", "a"], "aba", True),
        (["a", ""], "a", True),
    ],
)
def test_lines_that_come_again_are_dropped_and_other_ones_are_noticed(runs, wanted, differs):
    def lines(letters):
        return "".join(f"{letter}\n" for letter in letters).encode()

    printed, out = PrintedOnce(), b""
    for run in runs:
        printed.begin_run()
        out += b"".join(printed.take(lines(piece)) for piece in run.split())
    assert (out + printed.finish(), printed.differs) == (lines(wanted), differs)
