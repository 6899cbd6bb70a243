import pytest


@pytest.fixture(autouse=True)
def _without_files_of_other_tests(without_files_of_other_tests):
    """Applies to every test in this folder."""
