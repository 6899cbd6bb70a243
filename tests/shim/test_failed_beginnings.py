"""A dump, restore or transfer that fails before it has begun leaves no descriptor and no directory."""

import pytest

from omcore.errors import CheckpointFailed, Refused
from omcore.host.linux import procfs
from omcore.protocol.messages import BringFiles
from tests.support.engines.kit import attached, spec
from tests.support.pods.kit import home

pytestmark = [pytest.mark.io, pytest.mark.slow, pytest.mark.criu]


def held_by(pod):
    return sorted(link for _, _, link in procfs.descriptors([pod.shim_pid]))


async def test_a_restore_whose_criu_is_gone(monkeypatch):
    async with home() as here:
        job, images = await here.start(["cat"]), here.images()
        await job.pod.dump(images, 20)
        other = await here.pod(lambda _: None)
        before = held_by(other)
        monkeypatch.setattr("omcore.pods.control.pod.restore_argv", lambda *_: ["/nonexistent/criu"])
        with pytest.raises(CheckpointFailed, match="No such file"):
            await other.restore(images, 20)
        assert held_by(other) == before


async def test_files_for_a_node_that_does_not_listen(ash):
    job = await attached(ash.client.run(spec("sleep", "1000", detach=True)))
    with pytest.raises(Refused, match="listens on no address"):
        await ash.node.answers.to_node(ash.node.context.me, BringFiles(job, 1))
    assert not (ash.node.jobs.jobs.records.image_root / f"{job}-scratch").exists()
