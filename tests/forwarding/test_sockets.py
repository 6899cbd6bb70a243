"""A worker keeps its socket pairs and loopback connections with its job."""

import shutil

import pytest

from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.workers.kit import MARKS, PROGRAMS, again_in_a_moment, job

pytestmark = [*MARKS, pytest.mark.shares_engines]
COMMANDS = {
    "unix": ("connected.py", "unix", "echo"),
    "tcp": ("connected.py", "tcp", "echo"),
    "six": ("connected.py", "six", "echo"),
    # Debian's Node.js has no io_uring yet, which a part cannot take along.
    "node": ("nodejs", str(PROGRAMS / "forks.js")),
    "node-silent": ("nodejs", str(PROGRAMS / "forks.js"), "silent"),
    "R": ("Rscript", str(PROGRAMS / "cluster.R")),
}
OVER_TCP = ("tcp", "six", "R")


@pytest.mark.parametrize("name", long_except(COMMANDS, "unix"))
async def test_no_byte_is_lost_while_both_ends_move(root, ash, birch, cedar, name):
    program, *words = COMMANDS[name]
    if not program.endswith(".py") and not (program := shutil.which(program)):
        pytest.skip(f"there is no {name}")
    await meet(ash, birch, cedar)
    async with job(ash, root, program, *words) as made:
        (pid,) = await made.workers()
        part = await made.send(pid, "birch")
        for moved, to in ((part, "cedar"), (made.id, "birch"), (part, "ash")):
            if moved == made.id and name in OVER_TCP:
                continue  # these engines share one network; tests/e2e/test_workers.py moves such a job
            await made.works_away(pid)
            await again_in_a_moment(lambda moved=moved, to=to: ash.client.migrate(moved, to))
        await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["unix", "tcp"])
@pytest.mark.parametrize("scene", ["last_words", "ended_first", "child_closes", "parent_closes"])
async def test_the_end_of_a_connection(root, ash, birch, kind, scene):
    await meet(ash, birch)
    async with job(ash, root, "connected.py", kind, scene) as made:
        moved = await ash.client.move_part(made.id, *await made.workers(), "birch")
        assert any("no open files" in loss for loss in moved.losses) == (kind == "unix")
        assert await made.end() == (0, ["exact"])
