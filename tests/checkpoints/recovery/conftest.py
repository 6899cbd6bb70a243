"""Fixtures of the checkpoint tests."""

import pytest


@pytest.fixture(autouse=True)
def _only_when_asked(only_when_asked):
    """Applies to every test in this folder."""
