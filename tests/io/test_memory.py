"""Memory arrives exactly, a rollback leaves it as it was, and the death of a stale copy changes nothing."""

import pytest

from tests.io import memorykit
from tests.io.podkit import CRIU
from tests.io.test_pod_rootless import AS_USER, run_as_user

SCENES = ["files", "sparse", "attributes", "segments", "mutexes", "held_outside"]
pytestmark = [pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize("scene", SCENES)
async def test_memory_is_exact(scene):
    await getattr(memorykit, scene)()


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=AS_USER) for scene in SCENES])
def test_an_ordinary_users_memory_is_exact(scene):
    run_as_user("memorykit", scene)
