"""An order is finished although its caller hangs up, and a bug in one of its steps leaves nothing half done.

The moments of an order are found by running it once: each place where its handler waits, and each fault point.
"""

import logging
import re

import pytest

from omcore.errors import BUG
from omcore.jobs.grants import Grants
from omcore.jobs.runner.destination import Destination
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.source import Source
from omcore.moves.driver.node_checks import NodeChecks
from omcore.pods.control.pod import Pod
from omcore.protocol import requests
from omcore.transfer.stream import ImageReceiver, ImageSender
from omcore.types import replace
from tests.support.adoptkit import may_adopt
from tests.support.engines.kit import meet
from tests.support.pods.kit import CRIU
from tests.support.scenes import orders
from tests.support.scenes.orders import SCENES, Bug, World
from tests.support.tiers import long_except
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
]
ALL = [
    pytest.param(scene, id=scene.__name__, marks=[may_adopt] if "adopt" in scene.__name__ else [])
    for row in requests.TABLE
    for scene in SCENES.get(row.kind, ())
]
MOVES = {scene.__name__: scene for kind in (requests.Migrate, requests.MovePart) for scene in SCENES[kind]}
ENDS_IN_A_MOVE = (
    orders.with_locks,
    orders.streamed_with_locks,
    orders.gather,
    orders.adopt_at,
    orders.drain,
    orders.resume,
)
"""Their caller waits in the same place at the fault points that other scenes have swept, so a sample is enough."""
CLEANING_UP = ("before_kill", "killed", "before_delete")
"""These points only serve to kill an engine.  An error there stands for none that a step could meet."""
STEPS = {
    "check": (NodeChecks, "prepare"),
    "prepare": (Destination, "_take_files"),
    "receive": (ImageReceiver, "sealed"),
    "connect": (Source, "_open_stream"),
    "dump": (Source, "_save"),
    "ship": (Source, "_look_again"),
    "seal": (ImageSender, "seal"),
    "unlock": (Pod, "release_locks"),
    "restore": (Destination, "_fill_pod"),
    "resume": (LocalCopy, "let_go"),
}
BROKEN_STEPS = [
    f"{name}-{step}"
    for name in MOVES
    for step in STEPS
    if name != "gather" and (step != "unlock" or name == "streamed_with_locks")
]


@pytest.fixture
async def world(ash, birch, cedar, work, monkeypatch):
    made = World((ash, birch, cedar), work, monkeypatch)
    yield made
    made.end()


def break_once(monkeypatch, owner, name):
    """Make a coroutine method raise `Bug` at its next call.  Return a list that is filled then."""
    real, raised = getattr(owner, name), []

    async def broken(*arguments, **more):
        if raised:
            return await real(*arguments, **more)
        raised.append(name)
        raise Bug(name)

    monkeypatch.setattr(owner, name, broken)
    return raised


async def moments_of(world, scene):
    await world.begin(scene)
    request, done = await scene(world)
    assert await world.order(request) is None
    moments = world.passed
    await until(done)
    await world.check()
    return moments


async def hang_up(world, scene, moment):
    print("hanging up at", moment)
    request, done = await scene(world)
    await world.order(request, moment)
    await until(done)
    await world.check()


def test_each_order_about_a_job_has_a_scene():
    about_jobs = {row.kind for row in requests.TABLE if row.kind in requests.ORDERS and row.who is requests.OWNER}
    missing = sorted(kind.__name__ for kind in about_jobs - SCENES.keys())
    assert not missing, f"Add a scene for {missing} to SCENES in tests/support/scenes/orders.py."
    assert SCENES.keys() <= requests.ORDERS


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("scene", ALL)
async def test_an_order_is_finished_whenever_its_caller_hangs_up(world, scene):
    moments = await moments_of(world, scene)
    waits = [moment for moment in moments if moment.startswith("wait")]
    points = [moment for moment in moments if moment not in waits]
    for moment in ("sent", *waits, *points[:: 6 if scene in ENDS_IN_A_MOVE else 1]):
        await hang_up(world, scene, moment)


@pytest.mark.parametrize("scene", [orders.plain, orders.run, orders.drain], ids=lambda scene: scene.__name__)
async def test_an_order_is_finished_if_its_caller_hangs_up_during_the_checks(world, scene):
    waits = [moment for moment in await moments_of(world, scene) if moment.startswith("wait")]
    await hang_up(world, scene, waits[min(1, len(waits) - 1)])


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", MOVES)
async def test_a_bug_at_any_fault_point_leaves_a_move_done_or_rolled_back(world, name):
    for moment in await moments_of(world, MOVES[name]):
        if not moment.startswith("wait") and not moment.endswith((*CLEANING_UP, "_sync")):
            print("a bug at", moment)
            request, done = await MOVES[name](world)
            if await world.order(request, moment, bug=True) is None:
                await until(done)
            await world.check()


@pytest.mark.long
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("write", ["move_begin", "freeze_record", "commit"])
async def test_after_a_bug_in_syncing_the_journal_the_job_stays_until_the_next_engine(world, write, when):
    """As after any failed sync, nobody knows what the disk holds."""
    await world.begin(orders.plain)
    request, _ = await orders.plain(world)
    assert await world.order(request, f"home.{write}.{when}_sync", bug=True)
    assert await world.sim.do("6 * 7") == "42"
    assert "has a bug" in (await world.order(request)).text
    await world.ash.revive()
    await meet(*world.engines)
    await world.check()


@pytest.mark.parametrize("case", long_except(BROKEN_STEPS, "plain-dump", "plain-resume", "streamed-restore"))
async def test_a_bug_in_a_step_is_reported_as_one(world, case, monkeypatch, caplog):
    name, step = case.split("-")
    await world.begin(MOVES[name])
    request, done = await MOVES[name](world)
    raised = break_once(monkeypatch, *STEPS[step])
    problem = await world.order(request)
    assert raised
    assert any(record.exc_info and record.exc_info[0] is Bug for record in caplog.records)
    if step == "resume":
        assert problem is None
        await until(done)
    else:
        assert re.search(r"Bug in test_order_sweep.py:\d+", problem.text)
        assert problem.code == BUG or step in ("seal", "unlock")  # RECLAIM carries no code
        assert not done()
    await world.check()


async def test_a_bug_in_a_rollback_does_not_leave_the_job_frozen(world, monkeypatch):
    await world.begin(orders.plain)
    request, _ = await orders.plain(world)
    raised = [break_once(monkeypatch, Source, name) for name in ("_look_again", "undo")]
    assert (await world.order(request)).code == BUG
    assert all(raised)
    await world.check()


@pytest.mark.long
async def test_a_bug_in_syncing_the_grant_rolls_the_move_back(world, monkeypatch):
    def broken(*_):
        raise Bug

    await world.begin(orders.plain)
    with monkeypatch.context() as patch:
        patch.setattr(world.birch.node.context, "config", replace(world.birch.config, grant_sync=True))
        patch.setattr(Grants, "grant", broken)
        assert await world.order((await orders.plain(world))[0])
    await world.check()


async def test_the_logs_of_both_nodes_show_the_steps_of_a_failed_move_and_no_secret(world, monkeypatch, caplog):
    caplog.set_level(logging.DEBUG, "omcore")
    await world.begin(orders.plain)
    secrets, fill = [], Destination._fill_pod

    async def broken(destination, _):
        record = destination._copy.record
        secrets.extend((record.token, record.session, destination._receiver.secret))
        monkeypatch.setattr(Destination, "_fill_pod", fill)
        raise Bug

    monkeypatch.setattr(Destination, "_fill_pod", broken)
    await world.order((await orders.plain(world))[0])
    await until(lambda: caplog.text.count("move failed") == 3)
    lines = {re.search(r"as=(\w+)", line)[1]: line for line in caplog.messages if line.startswith("move failed")}
    print(*lines.values(), sep="\n")
    for role, names in {
        "home": ("checks", "sent Prepare", "sent Freeze", "got Voided", "MoveEnded"),
        "source": ("StartDump", "DumpDone", "ShipDone", "UndoFreeze", "ResumeDone"),
        "destination": ("PreparePod", "StreamSealed", "StartRestore", "RestoreFailed"),
    }.items():
        assert "from=ash to=birch" in lines[role]
        assert "has a bug" in lines[role]
        times = [float(re.search(rf"(\d+\.\d+) {name}\b", lines[role])[1]) for name in names]
        assert times == sorted(times)
        assert times[-1] > times[0]
    assert re.search(r"shim call pid=\d+ op=dump took_s=\d", caplog.text)
    assert [one for one in secrets if one.hex() in caplog.text or repr(one)[2:-1] in caplog.text] == []
