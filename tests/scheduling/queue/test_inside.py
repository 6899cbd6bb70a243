"""omview's commands inside a job use the engine of the job's home."""

import contextlib
import os
import resource
import shlex
import signal
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.client import connect
from omcore.common.credentials import FileUser
from omcore.common.engine_socket import IN_JOB
from omcore.errors import MigrationError, NotMovable, Refused, UsageError
from omcore.protocol.requests import AskBatches, Resume, SteerBatch, SubmitBatch, Suspend
from omcore.types import OutputFiles, replace
from tests.support.engines.kit import pair
from tests.support.queuekit import GATE, lines, output, queue, runs, submit, wait
from tests.support.systemkit import ANA, BOB, as_user, in_own_world, job_spec, system_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.criu]

OMVIEW = f"{shlex.quote(sys.executable)} -m omview"


async def script(at, work, text, **more):
    return await queue(at, "outer", "sh", "-ec", text, cwd=str(work), output=OutputFiles("log"), **more)


async def test_a_job_submits_to_its_home_before_and_after_a_move_and_a_restart(ash, birch, work):
    await pair(ash, birch)
    inner = "sh -c 'echo $OMVIEW_JOB $OMP_NUM_THREADS'"
    text = f"""
        {OMVIEW} run -qd --name first --cores 2 --output first -- {inner}
        {GATE}
        {OMVIEW} run -qd --name second --after first --output second -- {inner}
        {OMVIEW} wait
        echo $OMVIEW_JOB"""
    outer = await script(ash, work, text, on="ash")
    await until(lambda: lines(work / "first") and lines(work / "log"))
    await ash.client.migrate(outer, "birch")
    await birch.revive()
    await ash.client.close()
    await ash.node.close()
    (work / "go").touch()
    await until(lambda: birch.node.job_sockets._to_homes.open)
    await ash.reopen()
    assert (await wait(ash, outer)).status == 0, (work / "log").read_text()
    first, second, own = lines(work / "log")
    assert (lines(work / "first"), lines(work / "second"), own) == ([first, "2"], [second, "1"], outer)
    assert not birch.node.jobs.homes


async def test_a_job_moves_while_it_waits_for_another(ash, birch, work):
    await pair(ash, birch)
    other = await queue(ash, "other", "sh", "-c", f"{GATE}; exit 7", cwd=str(work))
    await ash.client.suspend(Suspend(await runs(ash, other)))
    outer = await script(ash, work, f"{OMVIEW} wait other", on="ash")
    await until(lambda: "suspended." in lines(work / "log"))
    for _ in range(10):  # it is connected for a moment of each second
        with contextlib.suppress(NotMovable, MigrationError):
            await ash.client.migrate(outer, "birch")
            break
    (work / "go").touch()
    await ash.client.resume(Resume(other))
    ended = await wait(ash, outer)
    assert (ended.status, ended.moves) == (7, 1)


async def test_a_slow_reader_in_a_job_gets_a_large_answer_whole(ash, birch, work):
    await pair(ash, birch)
    await wait(ash, await queue(ash, "large", "head", "-c", "12000000", "/dev/zero"))
    text = f"{OMVIEW} logs large | (sleep 3; wc -c); echo hello | {OMVIEW} run -- tr a-z A-Z"
    assert (await wait(ash, await script(ash, work, text, on="birch"))).status == 0
    assert lines(work / "log") == ["12000000", "HELLO"]


async def test_a_job_gets_no_keys_and_starts_no_engine(ash, work):
    own = f"XDG_STATE_HOME={work}/state XDG_RUNTIME_DIR={work}/run"
    text = f"! {OMVIEW} invite; ! {OMVIEW} node ash quiet on; ! {own} {OMVIEW} serve --daemon"
    await wait(ash, await script(ash, work, text))
    said = (work / "log").read_text()
    assert (said.count("cannot act on nodes, keys"), said.count("cannot run an engine")) == (2, 1), said
    assert not (work / "state").exists()


async def test_a_task_knows_its_list_and_its_jobs_are_no_tasks(ash, work):
    line = f"echo $OMVIEW_JOB.$OMVIEW_TASK; {OMVIEW} run -- sh -c 'echo task=$OMVIEW_TASK'"
    job = await submit(ash, work, ["true"] * 5 + [f"({line}) &"], at_once=1)
    assert (await wait(ash, job)).status == 0
    assert await output(ash, job, 6) == (f"{job}.6\ntask=\n".encode(), b"")


async def inside(at, job):
    """Connect as a program in this job does; the tests' Python may be closed to its user."""
    await until(lambda: job in at.node.job_sockets._listeners)
    place = os.open(f"/proc/{at.node.jobs.copies[job].root_pid()}/root/run", os.O_PATH)
    try:
        path = Path(f"/proc/self/fd/{place}/{os.path.basename(IN_JOB)}")
        with FileUser((found := os.stat(path)).st_uid, found.st_gid):  # this root may not override the mode
            os.chmod(path, 0o666)
        return await connect(path)
    finally:
        os.close(place)


async def under_system_engines():
    async with system_cluster(ash={"homes": ("2",)}, birch={}, cedar={}) as (ash, birch, cedar):
        ana = await as_user(ash, ANA, lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (200, 300)))
        bob = await as_user(ash, BOB)
        nap = job_spec("sleep 600", detach=True)
        of_bob = await bob.submit_batch(SubmitBatch(nap))
        for at in (ash, birch):
            client = await inside(at, (await ana.start(replace(nap, on=at.config.name))).job)
            asked = replace(job_spec("id -un; ulimit -Hn"), limits=((resource.RLIMIT_NOFILE, 900, 900),))
            made = await client.submit_batch(SubmitBatch(asked))
            await client.wait(made.job)
            assert await output(SimpleNamespace(client=client), made.job, 1) == (b"ana\n300\n", b"")
            assert of_bob.number not in [row.number async for row in client.batches(AskBatches())]
            with pytest.raises(Refused, match="not yours"):
                await client.signal(of_bob.job, signal.SIGTERM)
            with pytest.raises(UsageError, match="no batch job"):
                await client.steer_batch(SteerBatch(of_bob.number, "cancel"))
        with pytest.raises(Refused, match="cedar"):
            await inside(cedar, (await ana.start(replace(nap, on="cedar"))).job)


@pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's")
def test_a_job_has_the_rights_and_limits_of_its_owner_and_only_a_trusted_node_speaks_for_it():
    in_own_world(__name__, "under_system_engines", limited=True)


async def as_root():
    async with system_cluster(ash={}) as (ash,):
        of_root = await inside(ash, (await ash.client.start(job_spec("sleep 600", detach=True))).job)
        with pytest.raises(Refused, match="cannot act on nodes"):
            await of_root.invite()


@pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's")
def test_not_even_a_job_of_root_acts_on_nodes():
    in_own_world(__name__, "as_root")
