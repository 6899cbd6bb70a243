"""Where jobs begin to count their processes."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.host.linux import kernel
from omcore.host.linux.process_numbers import LOWEST, choose_first, limit, share


@given(st.lists(st.integers(1, 2**23), max_size=200), st.integers(0, 99))
def test_a_job_begins_where_nobody_counts(taken: list[int], seed: int) -> None:
    first = choose_first(taken, (LOWEST, 2**22), Random(seed))
    assert LOWEST < first < 2**22
    assert first not in taken


def test_a_hundred_jobs_side_by_side_have_thousands_of_numbers_each() -> None:
    taken: list[int] = []
    for _ in range(100):
        taken.append(choose_first(taken, (LOWEST, 2**22), Random(len(taken))))
    taken.sort()
    assert min(right - left for left, right in zip(taken, taken[1:], strict=False)) > 2000


def test_after_a_job_has_ended_its_numbers_are_not_the_next_ones() -> None:
    assert len({choose_first([], (LOWEST, 32768), Random(seed)) for seed in range(20)}) > 15


@given(st.integers(1, 300), st.sampled_from([2**15, 2**22]))
def test_no_two_nodes_begin_a_job_with_the_same_number(nodes: int, below: int) -> None:
    shares = [share(position, nodes, below) for position in range(nodes)]
    assert shares[0][0] == LOWEST
    assert shares[-1][1] == below
    assert all(low < high for low, high in shares)
    assert all(one[1] == other[0] for one, other in zip(shares, shares[1:], strict=False))


@pytest.mark.parametrize("release", ["6.16.3-1-amd64", "6.16-amd64", "6.16+unreleased-amd64"])
def test_the_kernel_release_may_have_any_suffix(release: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel, "VERSION", kernel.version_of(release))
    assert limit() == 2**22
