"""Whatever a witness is asked, a home and a runner never both get leave to run the job."""

from hypothesis import given, settings
from hypothesis import strategies as st

from omcore.decisions.lease_rules import Promises, Witnessed, holds_s, unconfirmed
from omcore.types.leases import Lease

WAIT_S = 20.0
NUMBERS = (1, 2, 3)
STEPS = st.tuples(
    st.sampled_from(("renew", "revoke", "release", "store", "restart")),
    st.sampled_from(NUMBERS),
    st.sampled_from((0.0, 15.9, WAIT_S)),
)


@settings(max_examples=1000, derandomize=True, deadline=None)
@given(st.lists(STEPS, max_size=12))
def test_a_lease_is_revoked_only_when_no_grant_holds(steps):
    now, witness, restarted = 0.0, Witnessed(Promises(), 0.0), set()
    runs_until = dict.fromkeys(NUMBERS, 0.0)
    for step, number, passed_s in steps:
        now += passed_s
        if step in ("renew", "release"):
            witness.renew(number, now)
            if step == "release":
                witness.release(number)
            for one in NUMBERS[:number]:
                said = witness.for_runner.for_runner(one)
                lasts_s = {"refused": 0.0, "granted": holds_s(Lease("r", one, WAIT_S)), "free": float("inf")}[said]
                runs_until[one] = max(runs_until[one], now + lasts_s if lasts_s else 0.0)
        elif step == "revoke":
            witness.revoke(number, WAIT_S, now)
        elif step == "store":
            witness.stored = witness.wanted
        else:
            witness = Witnessed(witness.stored, now)
        restarted |= {one for one in NUMBERS if witness.for_home.lets_restart(one)}
        assert all(runs_until[one] <= now for one in restarted)


def test_a_silent_runner_loses_its_lease_once_that_is_stored():
    witness = Witnessed(Promises(), 0.0)
    witness.renew(5, 10.0)
    witness.revoke(5, WAIT_S, 29.0)
    assert witness.wanted == Promises()
    witness.revoke(5, WAIT_S, 30.0)
    assert (witness.for_runner.for_runner(5), witness.for_home.lets_restart(5)) == ("refused", False)
    witness.stored = witness.wanted
    assert (witness.for_home.lets_restart(5), witness.for_runner.for_runner(6)) == (True, "granted")


def test_a_job_restarts_only_if_all_its_terms_are_revoked():
    old, new, free = Lease("r", 1, WAIT_S, "a"), Lease("r", 2, WAIT_S, "b"), Lease("r", 3, WAIT_S)
    both = {"a": Promises(revoked=9), "b": Promises(revoked=9)}
    assert unconfirmed((old, new), both) is None
    assert unconfirmed((old, new), {"b": both["b"]}) == old
    assert unconfirmed((old, new), {**both, "b": Promises(revoked=9, released=2)}) == new
    assert unconfirmed((old, free), both) == free
