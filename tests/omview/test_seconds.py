"""The ring of a face's figures, held against a plain dictionary."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from omview.model.seconds import Seconds

KEEP = 10


@given(st.lists(st.tuples(st.integers(0, 60), st.floats(0, 100)), max_size=60), st.integers(0, 70), st.integers(0, 20))
def test_it_holds_the_last_seconds_whatever_order_figures_come_in(
    figures: list[tuple[int, float]], start: int, length: int
) -> None:
    ring, plain, newest = Seconds(KEEP), dict[int, float](), -KEEP
    for second, value in figures:
        ring.put(second, value)
        if second <= newest - KEEP:  # the clock was set back
            plain, newest = {}, second
        plain[second] = value
        newest = max(newest, second)
    kept = {second: value for second, value in plain.items() if second > newest - KEEP}
    assert ring.between(start, start + length) == [kept[s] for s in range(start, start + length) if s in kept]


def test_of_two_figures_in_a_second_the_higher_can_count() -> None:
    ring = Seconds(KEEP)
    for value in (1.0, 3.0, 2.0):
        ring.put(5, value, highest=True)
    assert ring.between(0, 10) == [3.0]
