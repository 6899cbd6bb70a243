"""A member of another release finishes its work, gets no new work, and is never taken for lost."""

from __future__ import annotations

import os
from contextlib import aclosing

import pytest

from omcore import FULL_VERSION
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import NEEDS_UPDATE, NotTrusted, PeerUnreachable, Refused
from omcore.protocol import messages
from omcore.protocol.codec import PROTO
from omcore.types import Actor, JobId, JobState, MoveChoice, NodeState, Resources, replace
from tests.support.engines.kit import attached, pair, spec
from tests.support.queuekit import GATE, lines, queue, runs, submit, tasks, wait, waits
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")]
OLD, OLD_TEXT, STEP = "0.0.9+abc", r"birch needs an update from omview 0\.0\.9 to ", "Run on ash: omview add birch"
JOB = JobId("a" * 32)


async def becomes(engine, seen_by, version, proto=PROTO):
    """Let an engine be of another release from now on, and wait until the other one knows."""
    node = engine.node
    info = replace(node.info, proto=proto, version=version, serial=node.info.serial + 1)
    node.duplicate_key.said(info.serial)
    node.cluster.update_me(info)
    node.greeting.greet([seen_by.node.me])
    await until(lambda: seen_by.node.cluster.infos[node.me] == info)


@pytest.mark.parametrize(("version", "proto"), [(OLD, PROTO), (FULL_VERSION, PROTO - 1)])
async def test_both_nodes_show_which_of_them_needs_the_update(ash, birch, version, proto):
    await pair(ash, birch)
    await becomes(birch, ash, version, proto)
    for engine in (ash, birch):
        view = await engine.client.snapshot()
        assert [(node.state, node.needs_update) for node in view.nodes] == [(NodeState.UP, False), (NodeState.UP, True)]
        assert f"birch needs an update. {STEP}" in view.warnings
        assert [node.why_not.endswith(STEP) for node in view.nodes if not node.me] == [True]
    await becomes(birch, ash, FULL_VERSION.partition("+")[0] + "+another")
    view = await ash.client.snapshot()
    assert not any(node.needs_update or STEP in node.why_not for node in view.nodes)
    assert not any(STEP in warning for warning in view.warnings)


async def test_new_work_is_refused_also_where_it_arrives(ash, birch):
    """As from a node that has not yet heard of the update."""
    await pair(ash, birch)
    await becomes(birch, ash, OLD)
    with pytest.raises(Refused, match=OLD_TEXT) as refusal:
        await birch.node.calls.ask(ash.node.me, messages.Reserve(JOB, Resources(), Actor(0)), messages.Reserved, 30)
    assert (refusal.value.hint, refusal.value.code) == (STEP, NEEDS_UPDATE)
    with pytest.raises(NotTrusted, match=OLD_TEXT):  # after a repeat, this class does not prove that nothing ran
        await birch.node.calls.ask(ash.node.me, messages.Launch(JOB, bytes(16), spec("true")), messages.Launched, 30)
    assert not ash.node.jobs.copies
    assert not ash.node.guard.dropped


async def test_questions_of_a_later_release_are_answered_and_not_held_against_it(ash, birch, monkeypatch):
    await pair(ash, birch)
    await becomes(birch, ash, "99.0.0+abc", PROTO + 5)
    monkeypatch.delitem(messages.PEER.kinds, messages.PEER.number(messages.AskRoster))
    for _ in range(25):
        with pytest.raises(PeerUnreachable, match=r"ash has omview .* does not know that request") as error:
            await birch.node.calls.ask(ash.node.me, messages.AskRoster(0), messages.RosterPage, 30)
    assert error.value.hint == "Run on birch: omview add ash"
    monkeypatch.undo()
    assert await birch.node.calls.ask(ash.node.me, messages.AskRoster(0), messages.RosterPage, 30)


@pytest.mark.criu
async def test_its_job_runs_on_and_nothing_starts_or_moves(ash, birch, work):
    await pair(ash, birch)
    away = await runs(ash, await queue(ash, "away", "sh", "-c", f"{GATE}; exit 7", cwd=str(work), on="birch"))
    here = await attached(ash.client.run(spec("sleep", "600", detach=True)))
    await becomes(birch, ash, OLD)
    for attempt in (
        attached(ash.client.run(spec("true", on="birch"))),
        queue(ash, "queued", "true", on="birch"),
        ash.client.migrate(here, "birch"),
        ash.client.migrate(away, "home"),
    ):
        with pytest.raises(Refused, match=OLD_TEXT) as refusal:
            await attempt
        assert refusal.value.hint == STEP
    (target,) = (one for one in (await ash.client.plan(here)).targets if one.node == birch.node.info.number)
    assert [(check.code, check.hint) for check in target.checks] == [(NEEDS_UPDATE, STEP)]
    assert [place.name for place in await ash.client.best(count=2)] == ["ash"]
    assert {job.name: job.state for job in (await ash.client.snapshot()).jobs}["sleep"] is JobState.RUNNING
    (work / "go").touch()
    assert (await wait(ash, away)).status == 7


@pytest.mark.criu
async def test_it_is_sent_no_file_policy_that_it_may_not_know(ash, birch):
    await pair(ash, birch)
    ours, theirs = [await attached(one.client.run(spec("sleep", "600", detach=True))) for one in (ash, birch)]
    await becomes(birch, ash, OLD)
    for engine in (ash, birch):
        async with aclosing(engine.client.snapshots()) as views:
            await anext(view async for view in views if len(view.jobs) == 2)
    plan = await birch.client.plan(ours)
    assert (plan.files, plan.policy) == ("check", "auto")
    assert (await ash.client.plan(theirs)).job == theirs
    with pytest.raises(Refused, match=OLD_TEXT):
        await ash.client.plan(theirs, MoveChoice("auto"))


@pytest.mark.criu
async def test_the_rest_of_a_list_waits_for_the_update(ash, birch, work):
    await pair(ash, birch)
    sweep = await submit(ash, work, [f"echo {n} >>ran; {GATE}" for n in (1, 2)], at_once=1, on="birch")
    await until(lambda: lines(work / "ran"))
    await becomes(birch, ash, OLD)
    (work / "go").touch()
    await waits(ash, sweep, f"birch needs an update. {STEP}")
    assert [task.state for task in await tasks(ash, sweep)] == ["done", "waiting"]
    await becomes(birch, ash, FULL_VERSION)
    assert (await wait(ash, sweep)).status == 0
    assert lines(work / "ran") == ["1", "2"]
