"""A node's view of the jobs of the cluster."""

import pytest

from tests.support.engines.kit import attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


async def test_a_job_that_has_just_moved_is_not_shown_with_its_pid_on_the_old_node(ash, birch, monkeypatch):
    overview, theirs = ash.node.overview, birch.node.context.me

    def shown():
        return next(one for one in overview.jobs() if one.id == job)

    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sleep", "999", on="birch", detach=True)))
    await until(lambda: any(one.job == job for one in birch.node.jobs.preflight.figures()))
    await overview.poll_one(theirs)
    report, old_pid = overview._remote_jobs[theirs], shown().pid
    assert (await ash.client.migrate(job, "ash")).ok
    await until(lambda: any(one.job == job for one in ash.node.jobs.preflight.figures()))
    monkeypatch.setitem(overview._remote_jobs, theirs, report)
    assert 0 < old_pid != shown().pid == ash.node.jobs.copies[job].pod.root_pid
