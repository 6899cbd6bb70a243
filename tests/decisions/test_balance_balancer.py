"""The balancer: asks before it moves, reserves what it promises, leaves alone what fails, says why."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.decisions.balancer import Balancer
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.decisions.offers import Offer, OfferReply, Refusal
from omcore.decisions.outputs import Ask, Cancel, Decision, Move, Output
from omcore.types import JobId, Thought, replace

CONFIG = BalanceConfig()
HERE = Here(0)


def job(number: int) -> Candidate:
    return Candidate(JobId(f"{number:032x}"), cpu_s=100.0)


def loaded(load: float, *running: Candidate) -> Balancer:
    """A balancer whose figures have settled at `load`, with these jobs in it, at time 0."""
    balancer = Balancer(0, CONFIG, Random(1))
    for _ in range(40):
        balancer.measure(load, {one.id: one.load for one in running})
    return balancer


def asks(outputs: list[Output]) -> list[Offer]:
    return [output.offer for output in outputs if isinstance(output, Ask)]


def offer(number: int = 1, *, load: float = 1.0, rss: int = 0, left: float = 3.0, usher: bool = False) -> Offer:
    return Offer(JobId(f"{number:032x}"), 9, 0, load, rss, left, usher)


IDLE = (Seen(1, 0.0, 1.0), Seen(2, 0.0, 1.0))


def test_asks_first_and_moves_on_a_yes() -> None:
    balancer = loaded(2.0)
    (ask,) = asks(balancer.tick(HERE, IDLE, [job(1), job(2)], 1.0))
    said, move = balancer.answered(OfferReply(ask.job, ask.dest, 1.0), 1.1)
    assert move == Move(ask.job, ask.dest)
    assert isinstance(said, Decision)
    assert (said.job, said.dest) == (ask.job, ask.dest)
    assert {one.thought for one in said.considered} == {Thought.ACCEPTED, Thought.ACCEPTABLE}
    assert [one.why for one in said.weighed] == ["it would gain most", "it would gain less"]
    assert said.weighed[0].job == ask.job


def test_a_no_is_followed_by_the_next_node_and_then_by_a_reason() -> None:
    balancer = loaded(2.0)
    (first,) = asks(balancer.tick(HERE, IDLE, [job(1)], 1.0))
    (second,) = asks(balancer.answered(OfferReply(first.job, first.dest, 3.0, Refusal.LOAD), 1.1))
    assert second.dest != first.dest
    (said,) = balancer.answered(OfferReply(second.job, second.dest, 3.0, Refusal.FULL), 1.2)
    assert isinstance(said, Decision)
    assert said.dest is None
    assert {one.why for one in said.considered} == {Refusal.LOAD.value, Refusal.FULL.value}
    assert all(one.why in said.why for one in said.considered)


def test_a_job_that_nobody_may_take_is_not_asked_for_each_second() -> None:
    balancer = loaded(2.0)
    for second, may_ask in ((1, True), (2, False), (5, False), (7, True), (13, False), (18, True)):  # 5 s, then 10 s
        found = asks(balancer.tick(HERE, IDLE[:1], [job(1)], float(second)))
        assert bool(found) is may_ask, second
        for ask in found:
            balancer.answered(OfferReply(ask.job, ask.dest, 0.0, Refusal.USER), float(second))


def test_what_a_node_answered_counts_until_its_news_are_younger() -> None:
    balancer = loaded(2.0)
    only = (Seen(1, 0.0, 1.0),)
    (ask,) = asks(balancer.tick(HERE, only, [job(1)], 1.0))
    balancer.answered(OfferReply(ask.job, 1, 3.0, Refusal.LOAD), 1.1)
    assert not asks(balancer.tick(HERE, (Seen(1, 0.0, 2.0),), [job(1)], 2.0))
    assert asks(balancer.tick(HERE, (Seen(1, 0.0, 0.5),), [job(1)], 5.0))


def test_silence_is_a_no_and_its_late_yes_is_cancelled() -> None:
    balancer = loaded(2.0)
    (ask,) = asks(balancer.tick(HERE, IDLE[:1], [job(1)], 1.0))
    outputs = balancer.tick(HERE, IDLE[:1], [job(1)], 1.0 + CONFIG.answer_s)
    assert Cancel(ask.job, 1) in outputs
    balancer.forget(ask.job)
    assert balancer.answered(OfferReply(ask.job, 1, 0.0), 9.0) == [Cancel(ask.job, 1)]


def test_a_second_yes_from_another_node_moves_nothing() -> None:
    balancer = loaded(2.0)
    (ask,) = asks(balancer.tick(HERE, IDLE, [job(1)], 1.0))
    balancer.answered(OfferReply(ask.job, ask.dest, 1.0), 1.1)
    other = 3 - ask.dest
    assert balancer.answered(OfferReply(ask.job, other, 1.0), 1.2) == [Cancel(ask.job, other)]


def test_a_burst_sends_half_of_what_is_too_much() -> None:
    balancer = loaded(9.0)
    nodes = tuple(Seen(number, 0.0, 1.0) for number in range(1, 9))
    assert len(asks(balancer.tick(HERE, nodes, [job(number) for number in range(9)], 1.0))) == 5  # (9 - 0) / 2


def test_what_is_leaving_is_not_counted_again() -> None:
    jobs = [job(number) for number in range(3)]
    balancer = loaded(3.0, *jobs)
    nodes = tuple(Seen(number, 0.0, 1.0) for number in range(1, 9))
    first = asks(balancer.tick(HERE, nodes, jobs, 1.0))
    for ask in first:
        balancer.answered(OfferReply(ask.job, ask.dest, 1.0), 1.0)
    left = [one for one in jobs if one.id not in {ask.job for ask in first}]
    assert len(first) == 2
    assert not asks(balancer.tick(HERE, nodes, left, 1.5))


def test_a_job_that_is_on_its_way_but_still_runs_here_is_not_counted_against_the_others() -> None:
    jobs = [job(number) for number in range(1, 5)]
    balancer, gone = loaded(4.0, *jobs), set[JobId]()
    for second in range(1, 20):  # a slow machine: for so long nothing is frozen
        for ask in asks(balancer.tick(HERE, (Seen(1, float(len(gone)), 0.5),), jobs, float(second))):
            gone.add(ask.job)
            balancer.answered(OfferReply(ask.job, ask.dest, float(len(gone))), float(second))
        balancer.measure(4.0, {one.id: one.load for one in jobs})
    assert len(gone) == 2


def test_the_work_of_moving_is_no_reason_to_move_more() -> None:
    jobs = [job(number) for number in range(4)]
    balancer, moved = loaded(4.0, *jobs), 0
    for second in range(1, 10):
        left = jobs[moved:]
        for ask in asks(balancer.tick(HERE, (Seen(1, float(moved), 0.5),), left, float(second))):
            moved += 1
            balancer.answered(OfferReply(ask.job, ask.dest, float(moved)), float(second))
        balancer.measure(len(left) + 5.0, {one.id: one.load for one in left})  # so much do dumps and copies take
    assert moved == 2


def first_offer_under(others: list[float]) -> int | None:
    """Two jobs here and one there; return the second in which these loads of other programs send one away."""
    jobs = [job(1), job(2)]
    balancer = loaded(2.0, *jobs)
    for second, load in enumerate(others, 1):
        balancer.measure(2.0 + load, {one.id: one.load for one in jobs})
        if asks(balancer.tick(HERE, (Seen(1, 1.0, 0.5),), jobs, float(second))):
            return second
    return None


@pytest.mark.parametrize("samples", [1, 3, 11])  # ten seconds touch eleven samples
@pytest.mark.parametrize("load", [1.0, 50.0])
def test_short_loads_of_other_programs_move_nothing(samples: int, load: float) -> None:
    assert first_offer_under(([load] * samples + [0.0] * 10) * 5) is None


@pytest.mark.parametrize("pattern", [[1.0], [1.0] * 9 + [0.0]], ids=["steady", "with pauses"])
def test_a_lasting_load_of_another_program_is_answered(pattern: list[float]) -> None:
    assert first_offer_under(pattern * 60) in range(12, 21)


def test_a_short_load_keeps_guests_away_at_once() -> None:
    balancer = loaded(0.0)
    balancer.measure(3.0, {})
    assert balancer.offered(offer(), HERE, 1.0).refusal is Refusal.LOAD


def test_a_node_whose_jobs_have_gone_takes_others_at_once() -> None:
    balancer = loaded(4.0, *(job(number) for number in range(4)))
    balancer.measure(1.3, {job(0).id: 1.0})  # the others ended within this second
    balancer.measure(1.0, {job(0).id: 1.0})
    assert balancer.filters.export == 1.0
    for _ in range(2):
        balancer.measure(0.0, {job(0).id: 0.0})  # it only waits for something
    assert balancer.filters.export > 0.7


def test_a_job_that_cannot_be_moved_is_let_be_for_longer_each_time() -> None:
    balancer, now, waits = loaded(2.0), 1.0, list[float]()
    for _ in range(4):
        began = now
        while not (asked := asks(balancer.tick(HERE, IDLE, [job(1)], now))):
            now += 0.5
            balancer.measure(2.0, {})
        waits.append(now - began)
        balancer.answered(OfferReply(asked[0].job, asked[0].dest, 0.0), now)
        balancer.ended(asked[0].job, False, now)
    assert waits == [0.0, 5.0, 10.0, 20.0]


def test_room_is_reserved_and_counts_for_the_next() -> None:
    balancer = loaded(0.0)
    assert balancer.offered(offer(1), HERE, 1.0).refusal is None
    assert balancer.offered(offer(2, left=2.2), HERE, 1.0).refusal is Refusal.LOAD  # 2.2 <= 1 + 1.3
    assert balancer.offered(offer(3, left=2.4), HERE, 1.0).refusal is None


def test_asked_again_it_says_the_same_and_reserves_once() -> None:
    balancer = loaded(0.0)
    assert balancer.offered(offer(1), HERE, 1.0) == balancer.offered(offer(1), HERE, 1.1)
    assert balancer.coming == 1


def test_a_reservation_ends_by_cancel_by_time_and_when_the_guest_shows_in_the_figures() -> None:
    balancer = loaded(0.0)
    balancer.offered(offer(1), HERE, 1.0)
    balancer.cancelled(offer(1).job)
    assert balancer.coming == 0
    balancer.offered(offer(2), HERE, 2.0)
    assert balancer.offered(offer(3, left=2.2), HERE, 2.0 + CONFIG.reserve_s).refusal is None
    balancer.arrived(offer(3).job)
    assert balancer.offered(offer(4, left=2.2), HERE, 13.0).refusal is Refusal.LOAD
    balancer.measure(0.0, {})
    balancer.measure(0.0, {})
    assert balancer.offered(offer(4, left=2.2), HERE, 14.0).refusal is None


def test_reasons_to_refuse() -> None:
    full = replace(HERE, mem_total_bytes=100, mem_free_bytes=30)
    for here, asked, refusal in (
        (replace(HERE, block=True), offer(), Refusal.BLOCKED),
        (replace(HERE, guests=2, guests_most=2), offer(), Refusal.LIMIT),
        (full, offer(rss=16), Refusal.MEMORY),
        (HERE, offer(left=1.2), Refusal.LOAD),
        (HERE, offer(left=0.0, usher=True), None),
    ):
        assert loaded(0.0).offered(asked, here, 1.0).refusal is refusal
    crowded = loaded(0.0)
    for number in range(CONFIG.in_most):
        crowded.offered(offer(number, left=99.0), HERE, 1.0)
    assert crowded.offered(offer(99, left=99.0), HERE, 1.0).refusal is Refusal.FULL


def test_it_says_once_why_nothing_can_leave() -> None:
    balancer = loaded(3.0)
    held = [replace(job(1), pinned="it is locked")]
    (said,) = balancer.tick(HERE, IDLE, held, 1.0)
    assert isinstance(said, Decision)
    assert said.job is None
    assert "locked" in said.why
    assert balancer.tick(HERE, IDLE, held, 2.0) == []
    (again,) = balancer.tick(replace(HERE, stay=True), IDLE, held, 3.0)
    assert isinstance(again, Decision)
    assert "stay" in again.why


def test_alone_it_does_nothing() -> None:
    assert loaded(9.0).tick(HERE, (), [job(1), job(2)], 1.0) == []


def test_with_all_others_closed_it_does_nothing() -> None:
    closed = tuple(replace(node, open=False, why_not="it takes no guests") for node in IDLE)
    assert not asks(loaded(9.0).tick(HERE, closed, [job(1)], 1.0))


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("measure"), st.floats(0, 20), st.just(0)),
        st.tuples(st.just("tick"), st.floats(0, 20), st.integers(0, 6)),
        st.tuples(st.just("yes"), st.just(0.0), st.integers(0, 8)),
        st.tuples(st.just("no"), st.just(0.0), st.integers(0, 8)),
        st.tuples(st.just("ended"), st.booleans(), st.integers(0, 8)),
        st.tuples(st.just("offer"), st.floats(0, 20), st.integers(100, 120)),
        st.tuples(st.just("arrived"), st.just(0.0), st.integers(100, 120)),
    ),
    max_size=60,
)


@given(STEPS, st.integers(0, 2**32))
def test_whatever_comes_no_job_is_promised_to_two_nodes(steps: list[tuple[str, float, int]], seed: int) -> None:
    balancer, now = Balancer(0, CONFIG, Random(seed)), 0.0
    nodes = tuple(Seen(number, 0.1 * number, 1.0) for number in range(1, 6))
    asked: dict[JobId, int] = {}
    moving: set[JobId] = set()
    for what, value, number in steps:
        now += 0.7
        name = JobId(f"{number:032x}")
        outputs: list[Output] = []
        if what == "measure":
            balancer.measure(value, {})
        elif what == "tick":
            outputs = balancer.tick(HERE, nodes, [job(at) for at in range(number)], now)
        elif what in ("yes", "no") and name in asked:
            refusal = None if what == "yes" else Refusal.LOAD
            outputs = balancer.answered(OfferReply(name, asked[name], 1.0, refusal), now)
        elif what == "ended":
            balancer.ended(name, bool(value), now)
            moving.discard(name)
        elif what == "offer":
            balancer.offered(offer(number, left=value), HERE, now)
        elif what == "arrived":
            balancer.arrived(name)
        for output in outputs:
            if isinstance(output, Ask):
                assert output.offer.job not in moving
                asked[output.offer.job] = output.offer.dest
            elif isinstance(output, Move):
                assert output.job not in moving
                assert asked[output.job] == output.dest
                moving.add(output.job)
        assert balancer.coming <= CONFIG.in_most
        assert balancer.leaving <= CONFIG.out_most
