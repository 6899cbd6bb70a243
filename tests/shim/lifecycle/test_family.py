"""What a part's job learns of its first child and its stops."""

import os
import signal

import pytest

from omcore.shim.lifecycle import family


class Poll:
    """Nothing becomes ready.  Keeps the timeouts, and calls `meanwhile` in the third wait."""

    def __init__(self, meanwhile):
        self.waits, self._meanwhile = [], meanwhile

    def poll(self, timeout_ms):
        self.waits.append(timeout_ms)
        if len(self.waits) == 3:
            self._meanwhile()
        return []


@pytest.fixture
def part(clock):
    clock.give_to(family)
    part = family.Family()
    part.load({"family": [False, 0, b""]})
    yield part
    os.close(part.fd)


@pytest.mark.parametrize(
    ("is_part", "timeout_ms", "waits"), [(False, 9000, [9000]), (True, 9000, [250]), (True, None, [250] * 3)]
)
def test_only_a_part_wakes_to_look_for_its_first_child(space, part, is_part, timeout_ms, waits):
    space.cat()
    (part if is_part else family.Family()).wait(poll := Poll(space.cat), timeout_ms)
    assert poll.waits == waits


def reported(part, relay, number=signal.SIGTSTP, needs_no_deputy=True):
    part.look_at_stop(number, relay, lambda: needs_no_deputy)
    return part.report("")[4]


def test_a_stop_is_reported_once_it_has_lasted_and_no_longer_than_it_lasts(part, relay, clock):
    assert reported(part, relay) is None
    clock.sleep(1)
    assert reported(part, relay) == [signal.SIGTSTP, 0, [0, 0, 0], [False, False]]
    for _ in range(2):
        assert reported(part, relay, number=0) is None
        clock.sleep(1)


@pytest.mark.parametrize("why", ["unread output", "needs its deputy", "is no part"])
def test_a_stop_is_not_reported(part, relay, clock, why):
    if why == "unread output":
        os.write(relay.job_fds[1], b"text")
    watcher = family.Family() if why == "is no part" else part
    for _ in range(2):
        assert reported(watcher, relay, needs_no_deputy=why != "needs its deputy") is None
        clock.sleep(1)
