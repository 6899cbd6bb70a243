"""Chooses which cases of a test run in `make test-rest`; see "Test tiers" in docs/design/testing.md."""

import pytest


def long_except(cases, *kept):
    """Parameters of a test, all marked `long` except those in `kept`."""
    assert all(case in cases for case in kept)
    return [case if case in kept else pytest.param(case, marks=pytest.mark.long) for case in cases]
