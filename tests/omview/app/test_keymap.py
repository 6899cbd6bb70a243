"""Keys of one's own: by id, in the words that people use, and never with two meanings."""

from __future__ import annotations

import re
from itertools import groupby

import pytest

from omcore.errors import UsageError
from omcore.types import Choice, DoubtView, JobState, ProposedMove, Rule, replace
from omview.app import OmView
from omview.commands import ALL, COMMANDS, key_name
from omview.keymap import Keys, changes, mosmon, remapped
from omview.screens.processes import ProcessScreen
from omview.widgets.canvas import Canvas
from tests.support import demo
from tests.support.appkit import running, shows, text, until


def keys(wanted: Keys) -> dict[str, tuple[str, ...]]:
    return {command.id: command.keys for command in remapped(COMMANDS, wanted)}


def test_keys_are_given_by_id_as_people_write_them() -> None:
    made = keys({"job": {"lock": "L f7"}, "app.quit": "ctrl+Q", "show.filter": "%"})
    assert made["job.lock"] == ("L", "f7")
    assert made["app.quit"] == ("ctrl+Q",)
    assert made["show.filter"] == ("percent_sign",)
    assert made["job.kill"] == ("K", "f9")


def test_two_commands_can_change_places() -> None:
    made = keys({"job.lock": "z", "job.stop": "l"})
    assert (made["job.lock"], made["job.stop"]) == (("z",), ("l",))


@pytest.mark.parametrize(
    ("wanted", "says"),
    [
        ({"job.lok": "L"}, "keys: there is no command job.lok"),
        ({"job.lock": "t"}, "keys: t would be both job.lock and show.tree on the screen processes"),
        ({"job.lock": "j"}, "keys: j would be both moving the cursor and job.lock on the screen node"),
        ({"job.lock": "hyper+x"}, "keys: job.lock: there is no key hyper+x"),
        ({"job.lock": "F77"}, "keys: job.lock: there is no key F77"),
        ({"job.lock": " "}, "keys: job.lock needs a key"),
    ],
)
def test_a_mistake_is_one_sentence(wanted: Keys, says: str) -> None:
    with pytest.raises(UsageError) as caught:
        remapped(COMMANDS, wanted)
    assert caught.value.text == says


def test_only_what_changed_is_told_to_the_toolkit() -> None:
    assert changes(COMMANDS, remapped(COMMANDS, {})) == {}
    told = changes(COMMANDS, remapped(COMMANDS, {"show.tree": "T"}))
    assert told == {"processes.show.tree": "T", "processes.order.time": "unbound"}


def test_mosmons_keys_hold_on_its_screen_only_and_none_means_two_things() -> None:
    made = mosmon(COMMANDS)
    for screen in ALL:
        keys = [key for command in made if screen in command.screens for key in command.keys]
        assert len(keys) == len(set(keys)), screen
    told = changes(COMMANDS, made)
    assert told["cluster.bars.memory"] == "M,m"
    assert {name.partition(".")[0] for name in told} == {"cluster"}


OTHERS = {
    command.id: f"alt+{letter}"
    for command, letter in zip(COMMANDS, "".join(filter(str.isalpha, map(chr, range(0x41, 0x250)))), strict=False)
}
USUAL = {key_name(key) for command in COMMANDS for key in command.keys}
NAMED = re.compile(r"(?<![\w'+…-])(?:[b-zB-HJ-Z]|esc|enter) (?:[a-z]{3,}s)\b|Press \w ")
"""A usual key and what it does, in a sentence: `l unlocks`."""
OWN = {"tab"}  # of the line for a filter


def usual_keys(app: OmView) -> set[str]:
    """The usual keys that the screen names: as keys are drawn, or in sentences."""
    sheet = app.screen.query_one(Canvas).sheet
    found = set(NAMED.findall(sheet.text()))
    for chars, specs in zip(sheet.chars, sheet.specs, strict=True):
        for spec, run in groupby(zip(specs, chars, strict=True), key=lambda cell: cell[0]):
            word = "".join(char for _, char in run).strip()
            if spec == "accent b" and (word in USUAL or set(word.split()) & USUAL):
                found.add(word)
    return found - OWN


@pytest.mark.parametrize("size", [(80, 24), (200, 60)])
async def test_whoever_has_other_keys_reads_of_no_usual_one(size: tuple[int, int]) -> None:
    doubt = DoubtView("delta was rebooted", (Choice("rerun", "it goes on"),), 5.0, holder=1, missing=4)
    jobs = (replace(demo.JOBS[1], state=JobState.DOUBT, pid=0, doubt=doubt), *demo.JOBS[2:], demo.JOBS[0])
    best = ProposedMove(demo.JOBS[0].id, "ffmpeg", 1, 4, Rule.BALANCE, 9.0, (2.3, 1.8), (0.1, 0.4))
    client = demo.DemoClient(demo.view(jobs=jobs, best_move=best))
    async with running(client, size=size, keys=OTHERS) as (app, pilot):
        met = {"cluster": usual_keys(app)}
        for name in ALL[1:]:
            app.go(name)
            await until(pilot, lambda name=name: getattr(app.screen, "NAME", "") == name)  # type: ignore[misc]
            await pilot.pause()
            met[name] = usual_keys(app)
        app.go("processes")
        await shows(app, pilot, "blender")
        screen = app.screen
        assert isinstance(screen, ProcessScreen)
        for words in ("mysqld", "sshd: ana", "povray", "nothing-has-this"):  # locked, no job, in doubt, no row
            screen.set_filter(words)
            met[words] = usual_keys(app)
        screen.set_filter("python")
        screen.action_programs()
        met["program"] = usual_keys(app)
        screen.action_programs()
        screen.action_lock()
        await shows(app, pilot, "undo.")
        met["lock"] = usual_keys(app)
        assert not {name: keys for name, keys in met.items() if keys}


async def test_an_old_hand_draws_anew_with_enter_and_opens_a_node_with_another_key() -> None:
    async with running(demo.DemoClient(), "v", size=(160, 50), mosmon=True) as (app, pilot):
        await pilot.press("enter", "n")
        assert app.current_mode == "cluster"
        assert "O open node" in text(app)
        await pilot.press("O")
        await until(pilot, lambda: app.current_mode == "node")


async def test_an_old_hand_finds_m_and_y_as_they_were() -> None:
    async with running(demo.DemoClient(), "v", size=(160, 50), mosmon=True) as (app, pilot):
        await pilot.press("m")
        await shows(app, pilot, "Memory in use, %")
        await pilot.press("y")
        await shows(app, pilot, "is the standard core")
        await pilot.press("z")
        await shows(app, pilot, "stay")
