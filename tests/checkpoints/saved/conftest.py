import pytest


@pytest.fixture(autouse=True)
def _without_files_of_engines(without_files_of_engines):
    """Applies to every test in this folder."""
