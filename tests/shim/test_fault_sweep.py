"""A bug in the shim costs the move, never the job."""

import fcntl
import logging
import random
import signal
from io import FileIO

import pytest

from omcore.capture.kind import StateKind, WholeJob
from omcore.capture.state import CarriedState
from omcore.errors import BUG, CheckpointFailed, OmError
from omcore.shim.protocol import Call
from tests.support.pods.kit import CRIU, HERE, home, traced_history
from tests.support.scenes.fault_sweep import LOSS, SCENES, Faults, PartSweep, Sweep
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

STEPS = [step for step in vars(StateKind).values() if callable(step) and step is not StateKind.has]
SHARES = 4


def steps_of_all_kinds():
    kinds = CarriedState(whole=WholeJob())._kinds
    return {f"kind {at} {step.__name__}" for at, kind in enumerate(kinds) for step in STEPS if kind.has(step)}


async def sweep(monkeypatch, scene, choose):
    async with home(own_net=True) as here:
        faults = Faults(here, monkeypatch)
        one = await (PartSweep.start(here, faults) if scene == "part" else Sweep.start(here, faults, scene))
        cases = choose(await one.steps())
        missed = []
        for case in cases:
            try:
                missed += [] if await one.meet(*case) else [case]
            except Exception as error:
                error.add_note(f"with a fault at {case}")
                raise
        assert len(missed) < len(cases) / 2, missed  # some steps depend on the moment


async def test_the_sweep_reaches_every_step_of_every_kind(monkeypatch):
    async with home(own_net=True) as here:
        faults = Faults(here, monkeypatch)
        found = set()
        for scene in ("inner", "busy"):
            found |= {step for _, step in await (await Sweep.start(here, faults, scene)).steps()}
    unreached = steps_of_all_kinds() - found
    assert {step.split()[-1] for step in unreached} == {"drop_copy"}


@pytest.mark.parametrize("scene", [*SCENES, "part"])
async def test_a_sample_of_faults_harms_nothing(monkeypatch, scene):
    await sweep(monkeypatch, scene, lambda cases: random.Random(scene).sample(cases, 8 if scene == "inner" else 3))


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("share", range(SHARES))
async def test_no_fault_harms_a_job_that_has_everything(monkeypatch, share):
    await sweep(monkeypatch, "inner", lambda cases: cases[share::SHARES])


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("scene", "own_steps"),
    [
        ("kept", ("take_out", "roll_back", "undo ", "_complete_images")),
        ("busy", ("collect", "Dumper.")),
        ("part", ("",)),
    ],
    ids=["kept", "busy", "part"],
)
async def test_no_fault_harms_other_jobs(monkeypatch, scene, own_steps):
    await sweep(monkeypatch, scene, lambda cases: [one for one in cases if any(word in one[1] for word in own_steps)])


@pytest.mark.parametrize(
    "method", ["capture.kinds.signals.waking:go_on", "capture.kinds.network.socket_names:SocketNames.roll_back"]
)
async def test_an_undo_that_always_fails_skips_no_other(monkeypatch, caplog, method):
    async with home(own_net=True) as here:
        faults = Faults(here, monkeypatch)
        one = await Sweep.start(here, faults, "kept")
        images = here.images()
        (images / "relay.img").mkdir()
        faults.order(f"break {method}")
        with pytest.raises(CheckpointFailed, match="image cannot be finished.*; its .* may not be as before"):
            await one.job.pod.dump(images, 20, "keep")
        one.job.kill(signal.SIGUSR1)
        await one.job.sink.until(lambda: one.job.sink.out().count(b"\n") == 2)
        assert one.job.sink.out().splitlines()[1] == (b"1 ['signals']" if "go_on" in method else b"1 []")
        assert LOSS in one.job.sink.out("err")
    assert f"in broken | Unforeseen: {method}" in caplog.text


async def test_a_job_whose_locks_are_not_taken_again_waits_for_the_next_try(monkeypatch, tmp_path):
    async with home() as here:
        faults = Faults(here, monkeypatch)
        job = await here.start(["flock", str(tmp_path / "lock"), "sh", "-c", "echo up; read word"])
        await job.sink.until(job.sink.out)
        await job.pod.dump(here.images(), 20)
        await job.pod.release_locks()
        faults.order("break shim.lifecycle.released_locks:ReleasedLocks.take_again 1")
        assert (await job.pod.undo(), job.pod.phase) == ("its files", "frozen")
        assert (await job.pod.undo(), job.pod.phase) == ("", "running")
        with FileIO(tmp_path / "lock") as file, pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        job.type(b"go\n")
        assert await job.sink.status() == 0


@pytest.mark.parametrize(
    "method",
    ["shim.lifecycle.restore:Restorer.handle_stop", "capture.kinds.network.socket_names:SocketNames.drop_copy"],
)
async def test_a_restore_that_fails_anywhere_leaves_an_empty_pod(monkeypatch, method):
    async with home(own_net=True) as here:
        faults = Faults(here, monkeypatch)
        one = await Sweep.start(here, faults, "kept")
        images, other = here.images(), await here.pod(one.job.sink)
        await one.job.pod.dump(images, 20, "keep")
        faults.order(f"break {method} 2")
        if "drop_copy" in method:
            await other.rehearse(images, 20)
        else:
            with pytest.raises(CheckpointFailed) as caught:
                await other.restore(images, 20)
            assert caught.value.code == BUG
        assert faults.failed()
        assert other.phase == "empty"
        await one.job.pod.undo()
        assert await one.is_unharmed() == b""


@pytest.mark.parametrize(
    "order",
    [
        "capture.nfs.watch:PathWatch.work",
        "shim.input_demand:InputDemand.look",
        "shim.lifecycle.family:Family.look",
        "shim.lifecycle.series:Series.left_ms 3",
        "shim.job_output:Stream.read 3",
        "shim.engine_link:EngineConnection.tell_history 1",
    ],
)
async def test_a_job_outlives_a_bug_in_the_loop(monkeypatch, caplog, order):
    caplog.set_level(logging.INFO, "omcore")
    async with home() as here:
        faults = Faults(here, monkeypatch)
        job = await here.start(["sh", "-c", "read word; echo $word; exit 7"])
        faults.order(f"break {order}")
        asked = job.pod.link.call(Call(op="system_v"))
        if "tell_history" in order:
            with pytest.raises(OmError):
                await asked
            await job.pod.back()
        else:
            await asked
        job.type(b"alive\n")
        assert (await job.sink.status(), job.sink.out()) == (7, b"alive\n")
        await until(lambda: f"Unforeseen: {order.split()[0]}" in caplog.text)


@pytest.mark.skipif(HERE is None, reason="only x86-64 is traced")
async def test_a_job_whose_tracer_fails_is_ended_with_a_message(monkeypatch):
    async with home() as here:
        faults = Faults(here, monkeypatch)
        here.history = traced_history()
        job = await here.start(["sh", "-c", "read word; /bin/true; echo $word"])
        faults.order("break shim.processor.tracer:Tracer._event")
        await job.pod.system_v()
        job.type(b"alive\n")
        assert await job.sink.status() == -signal.SIGKILL
        assert job.sink.out("err").startswith(b"omview: the job was ended, because omview has a bug (Unforeseen")
