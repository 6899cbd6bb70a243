"""Fixtures for the tests that play a transfer worker in this process."""

import signal

import pytest

from tests.transfer.kit import Stream


@pytest.fixture
def stream(tmp_path):
    handler = signal.getsignal(signal.SIGTERM)  # a worker changes it
    with Stream(tmp_path) as made:
        yield made
    signal.signal(signal.SIGTERM, handler)
