"""`R`: a command is typed, a place chosen, and the engine's answer is said."""

from __future__ import annotations

from pathlib import Path

import pytest
from textual import events

from omcore.errors import Refused, UsageError
from omview.commands import PAST, Situation, by_id, why_not
from omview.dialogs.run import RunDialog
from omview.model.palette import offers
from omview.model.typed import command
from tests.support import demo
from tests.support.appkit import asked, running, shows, text, until

TYPED = ("R", *"echo", "space", "apostrophe", "a", "space", "b", "apostrophe")


def test_plain_words_are_split_and_run_without_a_shell() -> None:
    assert command("""cp 'a | $b' c\\ d "e;f" g=h""", "sh") == (("cp", "a | $b", "c d", "e;f", "g=h"), "")
    assert command("  ", "sh") == ((), "")
    with pytest.raises(UsageError, match="A quote is not closed"):
        command("echo 'a", "sh")
    with pytest.raises(UsageError, match="Nothing follows the last"):
        command("echo \\", "sh")


@pytest.mark.parametrize("line", ["ls|wc", "ls *.c", "/bin/ls ~/a", 'ls "$HOME"', "A=1 ls", "ls >a", "(ls; ls)"])
def test_what_only_a_shell_understands_goes_to_one_under_the_name_of_its_program(line: str) -> None:
    assert command(line, "zsh") == (("zsh", "-c", line), "ls")


async def test_a_job_that_ends_at_once_shows_its_last_line_and_leads_to_its_output() -> None:
    client = demo.DemoClient()
    client.printed, client.status = b"first\nno such\nTry 'x --help'\n", 1
    async with running(client, "3", "R", "x", "enter") as (app, pilot):
        await shows(app, pilot, "x ended at once with status 1: no such.")
        await pilot.press("L")
        await shows(app, pilot, "Output of x  ended with status 1")


async def test_ports_choose_the_network_of_home_which_is_agreed_to_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omview.net_consent._note", lambda: tmp_path / "agreed")
    client = demo.DemoClient()
    async with running(client, "R", "x", "ctrl+o", *"81", "enter", "enter") as (app, pilot):
        await shows(app, pilot, "Allow that in this cluster?")
        assert not client.specs
        await pilot.press("y")
        await shows(app, pilot, "x is started.")
        await pilot.press("R", "x", "ctrl+k", "enter")
        await until(pilot, lambda: len(client.specs) == 2)
    assert [(spec.net, spec.net_chosen, spec.ports) for spec in client.specs] == [
        ("home", True, ("81",)),
        ("home", True, ()),
    ]


@pytest.mark.parametrize(("downs", "on"), [(0, "best"), (1, ""), (2, "4")])
async def test_it_starts_where_one_chose(downs: int, on: str) -> None:
    client = demo.DemoClient()
    async with running(client, *TYPED, *["down"] * downs) as (app, pilot):
        assert not [call for call in client.calls if call[0] == "start"]
        await pilot.press("enter")
        assert await asked(client, pilot, "start") == ("start", ("echo", "a b"), on, True)
        await shows(app, pilot, "echo is started. 3 shows it.")


async def test_a_refusal_is_said_and_the_command_stays() -> None:
    client = demo.DemoClient()
    client.refuse = Refused("atlas is drained: nothing starts on it.")
    async with running(client, *TYPED, "enter") as (app, pilot):
        await shows(app, pilot, "atlas is drained: nothing starts on it.")
        assert "echo 'a b'" in text(app)
        client.refuse = None
        await pilot.press("enter")
        await shows(app, pilot, "echo is started.")


async def test_a_quote_left_open_asks_the_engine_for_nothing() -> None:
    client = demo.DemoClient()
    async with running(client, *TYPED[:-1], "enter") as (app, pilot):
        await shows(app, pilot, "A quote is not closed.")
        assert not [call for call in client.calls if call[0] == "start"]


async def test_what_is_pasted_is_typed_and_starts_nothing() -> None:
    client = demo.DemoClient()
    async with running(client, "R") as (app, pilot):
        app.screen.post_message(events.Paste("make -j8\nall\n"))
        await until(pilot, lambda: isinstance(app.screen, RunDialog) and app.screen.text == "make -j8 all")
        assert not [call for call in client.calls if call[0] == "start"]


def test_it_is_offered_everywhere_but_not_in_the_past_nor_without_an_engine() -> None:
    command = by_id("app.run")
    assert [offer.able for offer in offers(Situation("history")) if offer.command is command] == [True]
    assert why_not(command, Situation("node", past=True)) == PAST
    assert "read-only" in why_not(command, Situation("node", view_only=True))
    assert why_not(command, Situation("node", live=False)) == "the engine does not answer"
