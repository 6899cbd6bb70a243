"""An empty pod that has waited through an update has a shim that could not confirm the safeguards of a restore."""

import asyncio

import pytest

from omcore.handoff import messages as handoff
from omcore.handoff.records import CopyState
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.protocol import requests
from tests.moves.kit import until_state
from tests.support.engines.kit import attached, ended, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


async def test_a_copy_is_not_restored_into_a_pod_of_the_previous_engine(root, ash, birch, monkeypatch):
    await pair(ash, birch)
    stream = ash.client.run(spec("flock", str(root / "lock"), "sh", "-c", f"touch {root}/locked; read x; exit $x"))
    job = await attached(stream)
    await until((root / "locked").exists)
    deliver = LocalCopy.message
    with monkeypatch.context() as patch:  # a job with a lock is restored only when its original is known to be gone
        late = (handoff.Killed, handoff.NoCopy)
        patch.setattr(LocalCopy, "message", lambda copy, by, said: isinstance(said, late) or deliver(copy, by, said))
        moving = asyncio.create_task(ash.client.migrate(job, "birch"))
        await until_state(birch, job, CopyState.HELD)
        (earlier,) = birch.node.jobs.copies[job].pods.values()
        await birch.revive()
    assert (await moving).ok
    assert birch.node.jobs.copies[job].pod.shim_pid != earlier.shim_pid
    stream.send(requests.Input(0, b"5\n"))
    assert await ended(stream) == 5
