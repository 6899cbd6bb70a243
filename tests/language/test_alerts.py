"""Alert rules: what they say, when they speak, and what they would have said."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.errors import UsageError
from omcore.language.alert_rules import CALM_S, GAP_S, AlertSubject, Watch, parse_rule, past_alerts
from omcore.types import LoadSample, NodeId, NodeInfo, NodeState, NodeView, PastAlert, replace

ASH = AlertSubject("", 0, 1, "ash", 1)
BIRCH = AlertSubject("", 0, 2, "birch", 2)


def node(number: int, load: float) -> NodeView:
    key = NodeId(f"{number:064x}")
    return NodeView(key, number, "ash", NodeState.UP, False, 0.4, LoadSample(load=load), NodeInfo(key, number, "ash"))


def test_a_rule_is_understood() -> None:
    rule = parse_rule("  load>4   name=gpu* for 2m -> notify, migrate best ")
    assert (rule.about, rule.for_s, rule.deeds) == ("nodes", 120.0, ("notify", "migrate best"))
    assert rule.text == "load>4 name=gpu* for 2m -> notify, migrate best"
    assert rule.moves
    assert rule.of_node is not None
    assert not rule.of_node(node(1, 9.0))
    jobs = parse_rule("jobs mem>8G user=ana -> lock | mark")
    assert (jobs.about, jobs.for_s, jobs.deeds, jobs.of_node) == ("jobs", 0.0, ("lock", "mark"), None)
    assert parse_rule("processes wait for me for 5 s -> notify").for_s == 5.0


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("load>4", "after the condition an arrow is expected"),
        ("load>4 -> shout", "Unknown alert action 'shout'. Use one of: notify, mark, lock, migrate best."),
        ("load>4 ->", "Unknown alert action"),
        ("-> notify", "needs a condition"),
        ("for 60s -> notify", "needs a condition"),
        ("load>4 for 60x -> notify", "for 60x: a time is expected"),
        ("laod>4 -> notify", "there is no field laod; did you mean load?"),
        ("processes cpu>90 -> lock", "can only notify"),
        ("x" * 500, "at most 400 characters"),
    ],
)
def test_a_wrong_rule_says_what_is_expected(text: str, says: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse_rule(text)
    assert says in caught.value.text


def test_it_speaks_once_when_it_has_held_for_long_enough_and_again_after_a_calm() -> None:
    watch = Watch(parse_rule("load>4 for 10s -> notify"))
    spoken = []
    for now in range(0, 200, 2):
        holds = [ASH] if now < 40 or now >= 120 else []
        new, again = watch.judge(holds, float(now))
        assert again == ()
        spoken += [(now, thing.name) for thing in new]
    assert spoken == [(10, "ash"), (130, "ash")]


def test_a_short_break_is_no_new_alert_and_a_condition_that_breaks_has_not_held() -> None:
    watch = Watch(parse_rule("load>4 for 10s -> notify"))
    told = [now for now in range(0, 100, 2) if watch.judge([ASH] if now % 20 else [], float(now))[0]]
    assert told == [12]  # its first pause came before the ten seconds were over; the later ones are no calm


def test_only_moves_are_repeated() -> None:
    watch = Watch(parse_rule("load>4 for 10s -> migrate best"))
    moves = [now for now in range(0, 200, 2) if any(watch.judge([ASH], float(now)))]
    assert moves == [10, 70, 130, 190]


def test_what_nobody_saw_proves_nothing() -> None:
    watch = Watch(parse_rule("load>4 for 60s -> notify"))
    watch.judge([ASH], 0.0)
    assert watch.judge([ASH], 100.0 + GAP_S) == ((), ())
    assert watch.judge([ASH], 110.0 + GAP_S) == ((), ())


def test_a_job_stays_itself_when_it_moves() -> None:
    watch = Watch(parse_rule("jobs cpu>50 for 4s -> notify"))
    here = AlertSubject("aa", 0, 0, "make", 1)  # type: ignore[arg-type]
    watch.judge([here], 0.0)
    watch.judge([replace(here, node=2)], 2.0)
    assert watch.judge([replace(here, node=2)], 4.0)[0] == (here,)
    assert [(thing.node, at, told) for thing, at, told in watch.holding()] == [(2, 0.0, True)]


@given(st.lists(st.tuples(st.booleans(), st.booleans()), max_size=200))
def test_nothing_speaks_twice_without_a_calm_between(looks: list[tuple[bool, bool]]) -> None:
    watch = Watch(parse_rule("load>4 for 6s -> notify"))
    spoken: dict[str, float] = {}
    for step, (ash, birch) in enumerate(looks):
        now = step * 2.0
        for thing in watch.judge([thing for thing, holds in ((ASH, ash), (BIRCH, birch)) if holds], now)[0]:
            assert now - spoken.get(thing.name, -CALM_S) >= CALM_S
            spoken[thing.name] = now


def test_the_past_says_when_a_rule_would_have_spoken() -> None:
    rule = parse_rule("load>4 for 2m -> notify")
    loads = [5, 5, 5, 5, 1, 5, 1, 1, 5, 5]
    minutes = [(60.0 * at, [node(1, load), node(2, 0.1)]) for at, load in enumerate(loads)]
    assert past_alerts(rule, minutes) == (PastAlert(1, 600.0, 0.0), PastAlert(1, 120.0, 120.0))
    assert past_alerts(rule, [minutes[0], minutes[3]]) == ()  # between them nothing is known
