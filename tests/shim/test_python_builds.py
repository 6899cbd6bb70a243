"""Jobs move when their pods run on a Python that lacks what those of conda and uv lack."""

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import buildscenes

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


async def test_a_pool_with_shared_anonymous_memory_moves():
    await buildscenes.pool()


@pytest.mark.parametrize("scene", [pytest.param("pool", marks=AS_USER)])
def test_so_does_that_of_an_ordinary_user(scene):
    """Only there does the shim stand in for memory that CRIU may not open."""
    run_as_user("buildscenes", scene)
