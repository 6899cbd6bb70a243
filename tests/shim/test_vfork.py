"""A task is started without a fork of Python, and cannot tell the difference."""

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import startscenes

pytestmark = [pytest.mark.io, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


async def test_a_task_inherits_the_same_as_any_job():
    await startscenes.inherits()


async def test_a_task_that_cannot_start_gets_the_same_error_as_any_job():
    await startscenes.fails()


@pytest.mark.parametrize("scene", [pytest.param(name, marks=AS_USER) for name in ("inherits", "fails")])
def test_so_it_is_for_an_ordinary_user(scene):
    run_as_user("startscenes", scene)
