"""No part gets a copy of /tmp unless its user has asked for one or is told."""

import pytest

from omcore.cluster.protocol.requests import MovePart
from omcore.jobs.store import new_job_id
from tests.io.enginekit import meet
from tests.tiers import long_except
from tests.workers.kit import MARKS, job, pod_of
from tests.workers.test_part_files import python

pytestmark = MARKS

TWO_CHILDREN = """
import socket
for _ in range(2):
    if not os.fork():
        {}
        leave()
        os._exit(0)
print(os.wait()[1], os.wait()[1])
"""
MANUAL = {
    "a child": ("", "os.system(':')", "it starts programs"),
    "asked": ("copy", "os.system(':')", ""),
    "live": ("live", "os.system(':')", ""),
    "a unix listener": ("", "s = socket.socket(socket.AF_UNIX); s.bind(f'/tmp/s{os.getpid()}'); s.listen()", "listens"),
}


@pytest.mark.parametrize("case", long_except(MANUAL, "a child"))
async def test_a_manual_move_names_a_copy(root, ash, birch, case):
    tmp, has, why = MANUAL[case]
    await meet(ash, birch)
    async with job(ash, root, "env", f"OMVIEW_TMP={tmp}", *python(TWO_CHILDREN.format(has))) as made:
        moved = await ash.client.move_part(made.id, *await made.workers(), "birch")
        assert pod_of(birch, moved.job).is_worker == (tmp == "live")
        assert [why in text for text in moved.losses if "a copy of" in text] == [True] * bool(why)


@pytest.mark.long
async def test_the_terminal_names_the_first_copy_that_balancing_makes(root, ash, birch, monkeypatch):
    monkeypatch.setattr("omcore.moves.preflight.live_tmp.GETS_A_COPY", "in another version's words, a copy of")
    await meet(ash, birch)
    async with job(ash, root, *python(TWO_CHILDREN.format("os.open('.', os.O_RDONLY)"))) as made:
        for pid in await made.workers(2):
            with ash.node.jobs.part_runner.unless(part := new_job_id(), lambda *_: ""):
                moved = await ash.node.jobs.parting.part(MovePart(made.id, pid, "birch"), "balancer", part)
            assert not pod_of(birch, moved.job).is_worker
        await ash.client.signal(made.id, 9)
        await made.end()
        assert sum("a copy of its job's /tmp" in text for text in made.notices) == 1
