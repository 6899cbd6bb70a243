"""One node's admission in virtual time, with homes that lose messages and die."""

import random

import pytest

from omcore.decisions.admission import Admission, Claim, Grant, Usage, Want, enough
from omcore.errors import UsageError
from omcore.language.node_settings import changed, is_within
from omcore.types import NodeSettings, Resources

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

NODE = Resources(8, 1000, 2)


def simulate(seed, asking, loss=0.0, dies_at=None, holds=True, seconds=600):
    """Each home has endless jobs of one user, request and length.  Returns the core-seconds that each has got."""
    rng, node, running = random.Random(seed), Admission(), {}
    since, got = [0] * len(asking), [0] * len(asking)

    def usage():
        return Usage(NODE, {job: claim for job, (claim, _) in running.items()})

    for now in range(seconds + 100):
        node.expire(now)
        running = {job: one for job, one in running.items() if one[1] > now}
        due = [home for home, _ in node.call(usage(), now, 4)] + list(range(len(asking))) * (now % 10 == 0)
        for home in due:  # grows
            if now >= (dies_at or {}).get(home, seconds) or rng.random() < loss:
                continue
            user, request, length = asking[home]
            want = node.wants[home, 1] = Want(user, request, 0, since[home], now + 30, holds)
            if not node.lacks(usage())[home, 1]:
                job, want.since, since[home] = rng.random(), now, now
                node.grants[job] = Grant(Claim(user, request), home, now + 30)
                if rng.random() >= loss:
                    running[job] = node.grants.pop(job).claim, now + (took := rng.randint(length // 2, length))
                    got[home] += took * request.cores
                due.append(home)
            assert not sum((claim.request for claim in node.claims(usage()).values()), Resources()) - NODE
    assert (node.wants, node.grants, node.free(usage())) == ({}, {}, NODE)
    return got


@pytest.mark.parametrize("seed", range(8))
def test_nothing_is_overbooked_starved_or_leaked(seed):
    rng = random.Random(seed)
    sizes = [Resources(rng.randint(1, 8), rng.randint(0, 1000), rng.randint(0, 2)) for _ in range(5)]
    got = simulate(seed, [(rng.choice("ab"), size, 20) for size in sizes], loss=0.2, dies_at={0: rng.randrange(99)})
    assert all(got[1:])


def test_a_large_request_starves_unless_it_holds():
    asking = [("a", Resources(1), 30), ("a", Resources(8), 30)]
    assert simulate(1, asking, holds=False)[1] == 0
    assert simulate(1, asking)[1] > 1000


def test_more_lists_and_longer_jobs_do_not_get_a_user_more():
    *greedy, modest = simulate(1, [("a", Resources(1), 60)] * 3 + [("b", Resources(1), 10)])
    assert 0.7 < modest / sum(greedy) < 1.3


def test_waiting_for_a_gpu_keeps_only_its_own_cores():
    node = Admission()
    for ticket, request in enumerate((Resources(2, 0, 1), Resources(5), Resources(1))):
        node.wants["home", ticket] = Want("a", request, 0, ticket, 99, holds=True)
    assert node.call(Usage(NODE, {"job": Claim("a", Resources(1, 0, 2))}), 5, 4) == [("home", 1)]


def test_no_job_makes_way_in_vain():
    jobs = [("small", Resources(1, 10)), ("large", Resources(4, 500)), ("last", Resources(1, 10))]
    assert [enough(Resources(cores), jobs) for cores in (1, 3, 5, 7)] == [["small"], ["large"], ["small", "large"], []]


def test_hours_may_cross_midnight():
    hours = changed(NodeSettings(), ("lend", "19-7:30")).lend
    assert hours == "19:00-07:30"
    assert [is_within(hours, minute) for minute in (1139, 1140, 0, 449, 450)] == [False, True, True, True, False]
    for word in ("7-7", "25-3", "24:30-3", "night", ""):
        with pytest.raises(UsageError, match="19:00-07:00"):
            changed(NodeSettings(), ("lend", word))


def test_a_job_counts_once_on_its_way_from_an_offer_to_its_arrival():
    node, usage = Admission(), Usage(NODE, {})

    def promised():
        return NODE.mem_bytes - node.free(usage).mem_bytes, node.promised_bytes({}, but="another")

    node.offered("job", 100, until=10)
    assert promised() == (100, 100)
    assert (node.free(usage, but="job"), node.promised_bytes({}, but="job")) == (NODE, 0)
    node.begins("job", "ada", rss_bytes=100, peak_bytes=200)
    node.grants["job"] = Grant(Claim("ada", Resources(1, 150)), "home", 30)
    node.withdrawn("job")
    node.expire(20)
    assert promised() == (200, 150)
    del node.grants["job"]
    node.landed("job", 20)
    assert promised() == (0, 100)
    node.expire(25)
    assert promised() == (0, 0)


def test_an_offer_that_nobody_uses_expires():
    node = Admission()
    node.offered("job", 100, until=10)
    node.expire(10)
    assert node.free(Usage(NODE, {})) == NODE
