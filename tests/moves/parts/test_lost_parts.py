"""Which ends of a part are the end of its job."""

import signal

import pytest

from omcore.handoff.records import End, How
from omcore.moves.parts import lost_parts
from tests.support.engines.in_memory import Nodes, end


@pytest.mark.parametrize(
    ("of_part", "kind"),
    [
        (End(How.EXITED, 3), "done"),
        (End(How.KILLED, -9, cause="memory"), "done"),  # its parent decides, as on one machine
        (End(How.EXITED, 1, text="no room at home", cause="write"), "failed"),
        (End(How.EXITED, 0, cause="shutdown"), "interrupted"),
        (End(How.KILLED, -9, cause="pod"), "interrupted"),
        (End(How.LOST), "interrupted"),
        (End(How.DROPPED), "interrupted"),
    ],
)
async def test_a_job_that_exits_with_0_is_done_only_if_omview_has_not_failed_its_part(tmp_path, of_part, kind):
    async with Nodes(tmp_path) as nodes:
        node = nodes.all[0]
        whole = await node.new_job()
        child = await node.new_job(part_of=whole.id, deputy=7)
        grandchild = await node.new_job(part_of=child.id, deputy=8)
        await end(grandchild, of_part)
        is_lost = kind == "interrupted"
        assert lost_parts.settle(node.jobs, grandchild) == is_lost
        assert [one.terminal.signals_after(0) for one in (whole, child)] == [(signal.SIGKILL,) * is_lost] * 2
        await end(whole, How.EXITED, status=0)
        assert node.jobs.homes_store.meta(whole.id).lost_part == whole.meta.lost_part
        assert (whole.outcome.kind, whole.outcome.lost) == (kind, is_lost)
