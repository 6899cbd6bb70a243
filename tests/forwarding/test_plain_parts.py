"""No part leaves without trapped calls unless its user is told."""

import pytest

from omcore.adoption.balancer_rules import why_stays
from omcore.host.linux import procfs
from omcore.preflight.live_tmp import _could_leave
from tests.forwarding.kit import python
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job, pod_of

pytestmark = [*MARKS, pytest.mark.shares_engines]

TWO_CHILDREN = """
import socket
for _ in range(2):
    if not os.fork():
        {}
        leave()
        os._exit(0)
print(os.wait()[1], os.wait()[1])
"""
RUNS = "subprocess.Popen(['sleep', 'infinity'])"
MANUAL = {
    "a child": (RUNS, "it runs programs"),
    "an ended child": ("os.system(':')", ""),
    "a unix listener": ("s = socket.socket(socket.AF_UNIX); s.bind(f'/tmp/s{os.getpid()}'); s.listen()", "listens"),
}


def programs_that_could_leave(root):
    programs = [pid for worker in procfs.children(root) for pid in procfs.children(worker)]
    return sum(map(_could_leave, procfs.stats(programs)))


@pytest.mark.parametrize("case", long_except(MANUAL, "a child"))
async def test_a_manual_move_says_why(root, ash, birch, case):
    has, why = MANUAL[case]
    await meet(ash, birch)
    async with job(ash, root, *python(TWO_CHILDREN.format(has))) as made:
        workers = await made.workers()
        if has == RUNS:
            await until(lambda: programs_that_could_leave(pod_of(ash, made.id).root_pid) == 2)
        moved = await ash.client.move_part(made.id, *workers, "birch")
        assert pod_of(birch, moved.job).is_worker == (not why)
        assert [why in text for text in moved.losses if "not trapped" in text] == [True] * bool(why)


@pytest.mark.parametrize(
    ("has", "why"),
    [
        ("os.open('.', os.O_RDONLY)", "its calls are not trapped"),
        ("s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('127.0.0.1', 0))", "listens at port"),
    ],
    ids=["directory", "udp"],
)
async def test_balancing_takes_no_such_part(root, ash, has, why):
    async with job(ash, root, *python(TWO_CHILDREN.format(has))) as made:
        await made.workers(2)
        found = await ash.node.jobs.part_runner.look(made.id, procfs.children(pod_of(ash, made.id).root_pid)[0])
        said = why_stays(found.standing, found.checks, 1.0)
        assert why in said
