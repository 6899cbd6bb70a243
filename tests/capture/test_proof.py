"""A copy that differs from the original does not run: as root and as an ordinary user."""

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import proof

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize(
    "scene", ["differences", "verified", "sockets", "messages", "uncarried", "directories", "locks", "last_copy"]
)
async def test_the_copy_is_compared(scene):
    await getattr(proof, scene)()


@pytest.mark.parametrize(
    "scene", [pytest.param(scene, marks=AS_USER) for scene in ("differences", "verified", "sockets", "locks")]
)
def test_an_ordinary_users_copy_is_compared(scene):
    run_as_user("proof", scene)
