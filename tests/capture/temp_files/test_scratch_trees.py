"""Random trees in /tmp are the same after every move, and come home as they are: see `scratchtrees.py`."""

from __future__ import annotations

import pytest

from omcore.host.linux import kernel
from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes.scratchtrees import travel

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(kernel.VERSION < (6, 6), reason="tmpfs stores no attributes of users before Linux 6.6"),
]


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 30))])
async def test_a_tree_travels_unchanged(seed):
    await travel(seed)


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param("31-32", marks=AS_USER),
        *(pytest.param(f"{seed}-{seed + 2}", marks=[*AS_USER, pytest.mark.long]) for seed in range(33, 51, 3)),
    ],
)
def test_an_ordinary_users_tree_travels_unchanged(seeds):
    run_as_user("scratchtrees", seeds)
