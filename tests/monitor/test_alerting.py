"""Alert rules in real engines: said first, done only where that is allowed, written down in both cases."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from omcore.errors import ConfigError, UsageError
from omcore.language.alert_rules import Watch
from omcore.monitor.alerts import configured_rules
from omcore.types import ClusterView, RuleView
from tests.support.engines.balancing import BUSY, told
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


def ruled(engine: Engine, *rules: str, act: bool = False) -> None:
    """As if they had stood in its config.toml."""
    engine.node.context.config = msgspec.structs.replace(engine.config, alerts=rules, alerts_act=act)
    engine.node.alerts._watches = [Watch(rule) for rule in configured_rules(engine.node.context.config)]


def said(words: str) -> Callable[[ClusterView], bool]:
    return lambda view: any(words in alert.said for alert in view.alerts)


async def test_a_crowded_node_is_told_of_then_relieved(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await told(ash, 3.0)
    await told(birch, 0.0)
    await birch.until(lambda view: view.best_move is not None)  # from here on there is a move that helps
    rule = "load>2 name=ash -> notify, migrate best"
    ruled(ash, rule)
    view = await ash.until(said(" to birch (alerts_act is false)"))
    assert ash.node.jobs.homes[job].runner == ash.node.me
    assert [(alert.rule, alert.name, alert.told) for alert in view.alerts] == [(rule, "ash", True)]
    assert any(event.kind == "alert" and event.subject == "ash" for event in view.events)

    ruled(ash, rule, act=True)
    await ash.until(lambda view: any(one.id == job and one.node == 2 for one in view.jobs))
    await until(lambda: any("moved" in str(line.get("said")) for line in ash.audit() if line["event"] == "alert"))
    assert next(move for move in (await ash.until(lambda view: True)).moves if move.job == job).by == "alert"


async def test_rules_about_jobs_and_processes(ash: Engine) -> None:
    job = await attached(ash.client.run(spec("sleep", "1234", detach=True)))
    ruled(ash, "jobs sleep -> lock", "processes command=*1234* -> mark", act=True)
    view = await ash.until(lambda view: {alert.job for alert in view.alerts} >= {job, None})
    assert all(alert.pid for alert in view.alerts if alert.job is None)
    await ash.until(lambda view: view.jobs[0].locked)


async def test_a_rule_can_be_tried_and_touches_nothing(ash: Engine) -> None:
    job = await attached(ash.client.run(spec("sleep", "1234", detach=True)))
    (tried,) = await ash.client.alerts("jobs sleep -> lock")
    assert [(alert.job, alert.told) for alert in tried.holds] == [(job, True)]
    assert not ash.node.jobs.homes[job].meta.locked
    (nodes,) = await ash.client.alerts("load>=0 for 1h -> notify")
    assert (len(nodes.holds), nodes.past, nodes.past_s) == (1, (), 86400.0)
    assert await ash.client.alerts() == ()
    with pytest.raises(UsageError, match="there is no field lod"):
        await ash.client.alerts("lod>4 -> notify")
    with pytest.raises(ConfigError, match="config.toml: alerts: lod>4: there is no field lod"):
        ruled(ash, "lod>4 -> notify")
    assert isinstance(tried, RuleView)
