"""The same without any privilege."""

import os
import sys
from pathlib import Path

import pytest

from tests.support.userkit import as_nobody
from tests.support.workers.kit import MARKS

pytestmark = [*MARKS, pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")]
MORE = (
    "job_move_on or executor-forkserver or same_results or moves_on_with_it or arrays or pytest_xdist or follows"
    " or no_byte"
)
MEMORY = "(three_nodes and not spawn and not server) or (by_name and not read_) or keeps_private or an_outsider"


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "which",
    ["pool-fork and not server", *(pytest.param(one, marks=pytest.mark.long) for one in (MORE, MEMORY))],
    ids=["moves", "more", "memory"],
)
def test_an_ordinary_user_needs_only_fuse(which):
    here = Path(__file__).parent
    words = [sys.executable, "-m", "pytest", "-n0", "-q", "-rs", "-p", "no:cacheprovider", str(here), "-k", which]
    done = as_nobody(words, here.parents[1], 850, fuse=True)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
    assert "/dev/fuse" not in done.stdout, "all were skipped"
