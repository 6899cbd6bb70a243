"""A program in C for the tests of shared memory."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from omcore.capture.temp_files.home_search import place_of
from tests.support.workers.kit import PROGRAMS


@pytest.fixture
def sharers():
    """Builds it outside of /tmp and /dev/shm, from where a worker cannot run a program."""
    places = [Path.home(), Path(__file__).parents[2]]
    place = next((one for one in places if os.access(one, os.W_OK) and not place_of(str(one))), None)
    if place is None:
        pytest.skip("this user can write only to temporary directories")

    def built(*options):
        subprocess.run(["gcc", "-pthread", *options, "-o", f"{directory}/sharers", PROGRAMS / "sharers.c"], check=True)
        return f"{directory}/sharers"

    with tempfile.TemporaryDirectory(prefix="sharers", dir=place) as directory:
        yield built
