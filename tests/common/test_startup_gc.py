"""Garbage is looked for again once a program has loaded."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

from omcore.common import startup


@pytest.fixture(autouse=True)
def as_before() -> Iterator[None]:
    """Nothing is unfrozen afterwards: that would include all that conftest.py has frozen, and slow the worker."""
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)
    gc.enable()


def test_it_is_left_alone_while_a_program_loads() -> None:
    startup.loading()
    assert not gc.isenabled()
    startup.loaded()
    assert gc.isenabled()
    assert gc.get_threshold()[0] == startup.LOOK_AFTER


def test_who_only_calls_a_verb_keeps_his_own_ways() -> None:
    threshold, young = gc.get_threshold(), []
    startup.loaded()
    assert gc.get_threshold() == threshold
    assert any(one is young for one in gc.get_objects())  # which leaves out what is frozen
