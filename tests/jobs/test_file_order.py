"""Messages of a job with home's files wait for barriers, and its end tells how its writes have fared."""

import asyncio

import pytest

from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import How
from omcore.jobs.home.exit_messages import farewell
from omcore.jobs.runner.ending import Ending
from omcore.jobs.runner.file_order import MOST_WAITING, Gate
from omcore.pods.control.events import Ended
from omcore.shim.view_calls import Standing


class SlowHome:
    """A view whose barriers end when the test says so."""

    def __init__(self):
        self.begun = asyncio.Queue()

    async def barrier(self, outward):
        self.begun.put_nowait(ends := asyncio.Event())
        await ends.wait()


async def test_a_message_that_comes_during_a_barrier_waits_for_the_next():
    gate, view, delivered = Gate(outward=True), SlowHome(), asyncio.Queue()
    gate.put(view, lambda: delivered.put_nowait(1))
    gate.put(view, lambda: delivered.put_nowait(2))
    first = await view.begun.get()
    gate.put(view, lambda: delivered.put_nowait(3))
    assert delivered.empty()
    first.set()
    second = await view.begun.get()
    assert [delivered.get_nowait() for _ in range(delivered.qsize())] == [1, 2]
    second.set()
    assert await delivered.get() == 3


async def test_a_message_that_needs_no_barrier_does_not_overtake_and_few_wait():
    gate, view, delivered = Gate(outward=True), SlowHome(), []
    for number in range(MOST_WAITING + 5):
        gate.put(view, lambda number=number: delivered.append(number))
    gate.put(None, lambda: delivered.append("last"))
    assert delivered == [*range(MOST_WAITING), "last"]


@pytest.mark.parametrize(
    ("status", "standing", "expected"),
    [
        (0, Standing(), (How.EXITED, 0, "")),
        (0, Standing(late_error="no room"), (How.EXITED, 1, "no room")),
        (7, Standing(late_error="no room"), (How.EXITED, 7, "no room")),
        (0, Standing(lost="home has crashed"), (How.LOST, 255, "lost: home has crashed")),
    ],
)
def test_a_job_succeeds_only_if_its_writes_are_at_home(status, standing, expected):
    ending = Ending()
    ending.at_home = standing
    end = ending.record(Ended(status, {}), "", "", "")
    assert (end.how, end.status, farewell(end, outcome_of(EndRecord(end=end, runner="birch")))) == expected
