"""An engine that stops finishes the starts of its queue."""

import pytest

from omcore.jobs.start import JobStarter
from omcore.pods.control.pod import Pod
from tests.support.queuekit import queue
from tests.support.waiting import until


@pytest.mark.criu
async def test_the_pod_of_a_start_that_ends_during_the_stop_is_known_and_retired(ash, monkeypatch):
    make_lasting, retire, retired = JobStarter._make_lasting, Pod.retire, []

    async def slowly(starter, home):
        await until(lambda: ash.node.jobs.jobs.closing)
        await make_lasting(starter, home)

    monkeypatch.setattr(JobStarter, "_make_lasting", slowly)
    monkeypatch.setattr(Pod, "retire", lambda pod: retired.append(pod.root_pid) or retire(pod))
    job = await queue(ash, "late")
    await until(lambda: job in ash.node.jobs.homes)
    await ash.close()
    assert any(retired)
