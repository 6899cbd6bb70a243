import pytest


@pytest.fixture(autouse=True)
def _without_files_of_other_tests(own_scratch, without_files_of_other_tests):
    """Applies to every test in this folder."""
