"""The app's keys for checkpoints."""

from __future__ import annotations

from omcore.protocol.requests import Restore
from omcore.types import CheckpointPolicy, CheckpointView, JobId, JobState, Protection, RestorePlan, replace
from tests.support import demo
from tests.support.appkit import asked, running, shows

SAVED = replace(demo.JOBS[0], checkpoints=Protection(CheckpointPolicy(600), 420))


class Client(demo.DemoClient):
    async def checkpoint(self, job: JobId) -> str:
        return f"{job[:8]} stood still"

    async def checkpoints(self, here: bool = False) -> tuple[CheckpointView, ...]:
        return (CheckpointView(SAVED.id, SAVED.name, 7, 420, 1 << 20, 0.1, ("ash", "oak"), ()),)

    async def suspend(self, wish):
        return f"{wish.job[:8]} is on the disk"

    async def resume(self, wish):
        return f"{wish.job[:8]} has resumed"

    async def restore(self, wish: Restore) -> RestorePlan:
        if not wish.dry:
            self.calls.append(("restore", wish))
        return RestorePlan("7 min of work happen again.", "You say that oak is off.")


async def test_a_checkpoint_is_taken_and_listed() -> None:
    async with running(Client(demo.view(jobs=(SAVED, *demo.JOBS[1:]))), "3", "C") as (app, pilot):
        await shows(app, pilot, f"{SAVED.id[:8]} stood still")
        await pilot.press("V")
        await shows(app, pilot, "ash oak")


async def test_a_lost_job_goes_on_after_one_question_with_its_cost() -> None:
    lost = replace(SAVED, id=JobId("f" * 32), state=JobState.LOST)
    client = Client(demo.view(jobs=(*demo.JOBS, lost)))
    async with running(client, "3", "W") as (app, pilot):
        await shows(app, pilot, "7 min of work happen again.")
        await shows(app, pilot, "oak is off")
        assert not any(call[0] == "restore" for call in client.calls)
        await pilot.press("y")
        assert await asked(client, pilot, "restore") == ("restore", Restore(lost.id, sure=True))


async def test_one_key_suspends_a_job_and_resumes_it():
    async with running(Client(), "3", "Z") as (app, pilot):
        await shows(app, pilot, "Suspend ffmpeg?")
        await pilot.press("y")
        await shows(app, pilot, f"{SAVED.id[:8]} is on the disk")
    suspended = replace(SAVED, id=JobId("f" * 32), name="nap", state=JobState.STOPPED, suspended="by the user")
    async with running(Client(demo.view(jobs=(*demo.JOBS, suspended))), "3", "/", *"nap", "enter") as (app, pilot):
        await shows(app, pilot, "is suspended")
        await pilot.press("Z")
        await shows(app, pilot, "ffffffff has resumed")


async def test_an_older_checkpoint_is_picked_from_the_list():
    class Two(Client):
        async def checkpoints(self, here=False):
            (newest,) = await super().checkpoints()
            return newest, replace(newest, number=6)

    client = Two(demo.view(jobs=(replace(SAVED, state=JobState.LOST),)))
    async with running(client, "8", "V") as (app, pilot):
        await shows(app, pilot, "Checkpoints of ffmpeg")
        await pilot.press("down", "enter")
        await shows(app, pilot, "oak is off")
        await pilot.press("y")
        assert await asked(client, pilot, "restore") == ("restore", Restore(SAVED.id, 6, sure=True))
