"""No job and no part is ended on a node where a restore does not work."""

import shlex

import pytest

from omcore.errors import CheckpointFailed
from omcore.protocol.requests import Suspend
from omcore.types import replace
from tests.support.pods.kit import CRIU
from tests.support.savedkit import save, start

pytestmark = [pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

LEASE = (
    "import fcntl; open('leased', 'w').close(); fcntl.fcntl(held := open('leased'), fcntl.F_SETLEASE, fcntl.F_RDLCK)"
)


def break_restores(engine, work, monkeypatch, condition="true"):
    """From now on the node's CRIU dies without a log when it is to restore, and the shell's `condition` holds."""
    script = work / "criu"
    real = shlex.join(CRIU.command)
    script.write_text(f'#!/bin/sh\ncase " $* " in *" restore "*) {condition} && kill -9 $$;; esac\nexec {real} "$@"\n')
    script.chmod(0o755)
    monkeypatch.setattr(engine.node.jobs.jobs, "criu", replace(CRIU, command=(str(script),)))


@pytest.mark.parametrize("case", ["plain", "too large for a copy", "a lease", "no trial copy", "suspend"])
async def test_the_job_keeps_running(ash, work, monkeypatch, case):
    job = await start(ash, work, f"n = 41; {LEASE if case == 'a lease' else ''}")
    break_restores(ash, work, monkeypatch)
    if case == "too large for a copy":
        monkeypatch.setattr("omcore.jobs.context.JobContext.room", lambda _: 1 << 20)
    ending = ash.client.suspend(Suspend(job.id)) if case == "suspend" else None
    with pytest.raises(CheckpointFailed, match=r"could not restore|restores do not work on ash") as caught:
        await (ending or save(job, work / "job", trial=case != "no trial copy"))
    assert "omview doctor" in caught.value.hint
    assert await job.do("n + 1") == "42"
    assert not (work / "job").exists()


async def test_it_keeps_running_if_criu_dies_only_over_its_own_images(ash, work, monkeypatch):
    job = await start(ash, work, "n = 41")
    break_restores(ash, work, monkeypatch, "readlink /proc/$$/fd/* | grep -q /rehearsal$")
    with pytest.raises(CheckpointFailed, match="could not restore"):
        await save(job, work / "job")
    assert await job.do("n + 1") == "42"
