"""Two engines: what is set of a node holds for hand and balancer, is seen everywhere, and outlives a restart."""

from __future__ import annotations

import pytest

from omcore.errors import MigrationError, Refused, UsageError
from omcore.protocol import requests
from omcore.types import NodeSettings, NodeState
from tests.support.engines.balancing import BUSY, balanced
from tests.support.engines.kit import Engine, attached, pair, seen, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]

SLEEP = ("/bin/sleep", "1000")


async def test_what_is_set_of_another_node_is_seen_everywhere_and_survives_its_restart(
    ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    said = await ash.client.set_node("birch", ("stay", "on", "speed", "2"))
    assert said == "birch: stay, speed 2"
    wished = NodeSettings(stay=True, speed=2.0)
    for engine in (ash, birch):
        view = await engine.until(lambda view: view.nodes[1].info.settings == wished)
        assert view.nodes[0].info.settings == NodeSettings()
    await ash.until(lambda view: view.nodes[1].sample.speed == 2.0)
    await birch.again()
    assert birch.node.node_settings.settings == wished
    await ash.until(lambda view: view.nodes[1].state is NodeState.UP and view.nodes[1].info.settings == wished)
    orders = [line for line in birch.audit() if line["event"] == "order"]
    assert [(line["what"], line["to"], line["via"]) for line in orders] == [("set", "stay on speed 2", "ash")]


@pytest.mark.parametrize(
    ("inviter", "own", "balances"), [("on", "", True), ("off", "", False), ("on", "off", False), ("off", "on", True)]
)
async def test_a_new_node_balances_if_its_inviter_does(ash: Engine, birch: Engine, inviter, own, balances) -> None:
    await ash.client.set_node("ash", ("balance", inviter))
    if own:
        await birch.client.set_node("birch", ("balance", own))
    await pair(ash, birch)
    await until(lambda: not (birch.places.state / "inviter.json").exists())
    assert birch.node.node_settings.balances is balances
    await ash.client.set_node("ash", ("balance", "off" if balances else "on"))  # only what held at the join counts
    await birch.again()
    await birch.until(lambda view: bool(view.nodes[0].info.settings.balance) is not balances)
    birch.node.node_settings.tick()
    assert birch.node.node_settings.balances is balances


async def test_a_node_that_is_added_over_ssh_balances_too(ash: Engine, birch: Engine) -> None:
    await ash.client.set_node("ash", ("balance", "on"))
    admitted = await ash.node.ssh_join.admit(requests.AdmitKey(birch.node.me))
    await birch.node.ssh_join.take(requests.TakeSeat(admitted.bundle, admitted.inviter, admitted.addresses))
    await birch.again()  # as a join may do
    await ash.until(lambda view: [node.info.settings.balance for node in view.nodes] == [True, True])


async def test_a_refused_command_changes_nothing_and_says_why(ash: Engine) -> None:
    with pytest.raises(UsageError, match="both on and off"):
        await ash.client.set_node("ash", ("block", "on", "block", "off"))
    with pytest.raises(UsageError, match="no node 'nowhere'"):
        await ash.client.set_node("nowhere", ("block", "on"))
    assert ash.node.node_settings.settings == NodeSettings()


async def test_block_holds_against_hand_and_start_but_not_against_coming_home(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    away = await attached(ash.client.run(spec(*SLEEP, on="birch", detach=True)))
    here = await attached(birch.client.run(spec(*SLEEP, detach=True)))
    await ash.client.set_node("ash", ("block", "on"))
    await birch.until(lambda view: view.nodes[0].info.settings.block)
    with pytest.raises(Refused, match="takes no guests"):
        await birch.client.migrate(here, "ash")
    with pytest.raises(Refused, match="takes no guests"):
        await birch.client.run(spec(*SLEEP, on="ash", detach=True)).__anext__()
    plan = await birch.client.plan(here)
    assert [(one.ok, one.hint) for one in plan.targets if one.node == 1] == [(False, "omview node ash block off")]
    assert (await ash.client.migrate(away, "ash")).ok
    await ash.client.set_node("ash", ("noblock",))
    await birch.until(lambda view: not view.nodes[0].info.settings.block)
    assert (await birch.client.migrate(here, "ash")).ok


async def test_who_has_not_heard_of_a_block_yet_is_refused_by_the_node_itself(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    here = await attached(birch.client.run(spec(*SLEEP, detach=True)))
    ash.node.context.settings = NodeSettings(guests_most=0)  # and nobody was told
    with pytest.raises(MigrationError, match=r"sleep stays on birch: ash takes no guests \(max-guests 0\)\.$"):
        await birch.client.migrate(here, "ash")
    assert birch.node.jobs.homes[here].runner == birch.node.me


@pytest.mark.long
@pytest.mark.parametrize("setting", ["stay", "lstay", "quiet"])
async def test_the_balancer_sends_nothing_from_a_node_that_keeps_its_jobs(
    ash: Engine, birch: Engine, setting: str
) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await ash.client.set_node("ash", (setting, "on"))
    await balanced(birch, 0.0)
    await balanced(ash, 3.0)
    seconds = ash.node.now()
    await seen(ash, lambda: ash.node.now() > seconds + 4 and ash.node.sample.load == 3.0)
    assert not [view for view in ash.node.balancer.decisions() if view.dest]
    await ash.client.set_node("ash", (setting, "off"))
    await until(lambda: ash.node.jobs.homes[job].runner == birch.node.me)


async def test_the_balancer_sends_nothing_to_a_quiet_node(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    await attached(ash.client.run(spec(*BUSY, detach=True)))
    await birch.client.set_node("birch", ("quiet", "on"))
    await ash.until(lambda view: view.nodes[1].info.settings.quiet)
    await balanced(birch, 0.0)
    await balanced(ash, 3.0)
    await until(lambda: ash.node.balancer.decisions())
    assert ash.node.balancer.decisions()[0].why == "no other node takes guests"


async def test_a_node_of_all_users_takes_orders_of_keyholders_and_root_only(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    birch.node.context.kind = ash.node.context.kind = "system"
    with pytest.raises(Refused, match="birch is not a keyholder"):
        await birch.client.set_node("ash", ("block", "on"))
    assert not ash.node.node_settings.settings.block
    assert await ash.client.set_node("birch", ("block", "on")) == "birch: block"
    with pytest.raises(Refused, match="Only root"):
        await ash.node.node_settings.ask("ash", ("block", "on"), uid=1000)
