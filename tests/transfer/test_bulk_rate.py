"""The bucket of tokens that slows a stream down, in virtual time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.transfer.rate import Rate

CHUNK = 256 * 1024


def seconds(rate: float, chunks: int, pause: float = 0.0) -> float:
    """How long a stream takes that sends each chunk when it may, after resting once in the middle."""
    now = 1000.0
    bucket = Rate(rate, now)
    for number in range(chunks):
        now += bucket.take(CHUNK, now)
        if number == chunks // 2:
            now += pause
    return now - 1000.0


def test_no_limit_waits_for_nothing() -> None:
    assert seconds(0, 1000) == 0.0


def test_fifty_megabytes_a_second() -> None:
    assert seconds(50e6, 1000) == pytest.approx(1000 * CHUNK / 50e6 - 0.25, abs=0.01)


def test_a_pause_is_not_made_up_for() -> None:
    assert seconds(50e6, 1000, pause=60.0) >= 60.0 + 1000 * CHUNK / 50e6 - 2 * 0.25 - 0.01


@given(st.floats(1e4, 1e10), st.lists(st.tuples(st.integers(1, 1 << 20), st.floats(0, 5)), max_size=50))
def test_never_more_than_the_rate_and_a_breath(rate: float, sends: list[tuple[int, float]]) -> None:
    now, total = 5.0, 0
    bucket = Rate(rate, now)
    for count, idle in sends:
        now += idle
        now += bucket.take(count, now)
        total += count
        assert total <= rate * (now - 5.0) + rate * 0.25 + 1
