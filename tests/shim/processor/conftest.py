"""The program that the processor tests move."""

from __future__ import annotations

import pytest

from tests.shim.processor.kit import build


@pytest.fixture(scope="session")
def program(tmp_path_factory):
    return build(tmp_path_factory.mktemp("processors"))
