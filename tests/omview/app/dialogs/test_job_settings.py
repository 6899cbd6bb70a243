"""The key `w` on a job: its settings, with the true state preselected; only what was changed is sent."""

from __future__ import annotations

import pytest

from omcore.types import JobWishes, replace
from omview.dialogs.job_settings import FIRST, MAY, ONLY, JobSettings, changed, words
from tests.support import demo
from tests.support.appkit import asked, running, shows, text

WISHES = JobWishes(only="atlas,birch,cedar", never="birch", priority=5, moves_hour=2)
FFMPEG = replace(demo.JOBS[0], wishes=WISHES)


def client() -> demo.DemoClient:
    return demo.DemoClient(demo.view(jobs=(FFMPEG, *demo.JOBS[1:])))


async def test_settings_show_the_true_state_and_send_only_what_was_changed() -> None:
    one = client()
    async with running(one, "3", "w") as (app, pilot):
        await shows(app, pilot, f"Settings of {FFMPEG.name}.")
        rows = {line.split()[1]: line.split()[2] for line in text(app).splitlines() if len(line.split()) > 4}
        assert (rows["priority"], rows["max-moves"], rows["hint"]) == ("5", "2", "none")
        names = [node.name for node in demo.view().nodes]
        assert [rows[name] for name in names[:3]] == ["only", "not", "only"]
        assert rows[names[3]] == "may"
        for key in ("right", "down", "down", "right", "down", "left"):  # priority 6, hint cpu, the first node: may
            await pilot.press(key)
        await shows(app, pilot, "Yes, change 3 settings")
        await pilot.press("y")
        said = await asked(one, pilot, "set_job")
        assert said == ("set_job", FFMPEG.id, ("only", names[2], "priority", "6", "hint", "cpu"))


@pytest.mark.parametrize("keys", [("n",), ("escape",), ("enter",), ("y",)])
async def test_leaving_the_settings_sends_nothing(keys: tuple[str, ...]) -> None:
    one = client()
    async with running(one, "3", "w") as (app, pilot):
        await shows(app, pilot, "Settings of")
        if keys != ("y",):  # with y: nothing was changed
            await pilot.press("space")
        await pilot.press(*keys)
        await pilot.pause()
        assert not [call for call in one.calls if call[0] == "set_job"]


def test_many_nodes_are_said_in_a_short_list_and_none_as_any() -> None:
    names = [f"gpu{number}" for number in range(1, 65)]
    none = JobSettings(JobWishes(), (MAY,) * 64)
    all_of_them = JobSettings(JobWishes(), (ONLY,) * 64)
    assert words(none, all_of_them, names) == ("only", "gpu[1-64]")
    assert words(all_of_them, none, names) == ("only", "any")


def test_each_line_goes_round() -> None:
    before = JobSettings(JobWishes(), (MAY,))
    for line, steps in ((0, 19), (1, 9), (2, 3), (len(FIRST), 3)):
        seen = [before]
        for _ in range(steps):
            seen.append(changed(seen[-1], line, 1))
        assert seen[-1] == before
        assert len(set(seen)) == steps
        assert changed(seen[1], line, -1) == before
