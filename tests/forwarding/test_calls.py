"""A worker on another node observes what it would have observed beside its parent."""

import pytest

from tests.support.engines.kit import meet
from tests.support.workers.kit import MARKS, again_in_a_moment, job, plainly

pytestmark = [*MARKS, pytest.mark.shares_engines]
SCENES = {
    "pipes": "ends breaks polled large forked",
    "signals": "signals",
    "semaphores": "semaphores counter",
    "files": "names open_files locks named_pipe rewritten listed_socket",
    "many waiters": "crowd",
    "a waiter": "closed_meanwhile",
}


@pytest.mark.parametrize("subject", SCENES)
async def test_calls_have_the_same_results(root, ash, birch, subject):
    await meet(ash, birch)
    scenes = SCENES[subject].split()
    async with job(ash, root, "scenes.py", *scenes) as made:
        await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, plainly(scenes))
        assert made.returns() == 0


@pytest.mark.long
async def test_what_it_has_open_moves_on_with_it(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    scenes = ["ends", "polled", "semaphores", "open_files"]
    async with job(ash, root, "scenes.py", "--later", *scenes) as made:
        (pid,) = await made.workers()
        part = await made.send(pid, "birch")
        for moved, to in ((part, "cedar"), (made.id, "birch"), (part, "ash")):
            await made.works_away(pid)
            await again_in_a_moment(lambda moved=moved, to=to: ash.client.migrate(moved, to))
        (made.place / "go").touch()
        assert await made.end() == (0, plainly(scenes))
