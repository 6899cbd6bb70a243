"""What a person decides: how it is said, what is asked first, how doubts are shown."""

from __future__ import annotations

import json
import re

import pytest

from omcore.types import Choice, DoubtView, JobState, NodeState, replace
from tests.omview.cli.fake import TWIN_A, WORKER, FakeClient, Omview

DOUBT = DoubtView(
    "birch was rebooted. ash still has it",
    (Choice("rerun", "it goes on on ash"), Choice("drop", "it is given up")),
    cut_age_s=61.0,
    holder=1,
    missing=2,
)


def in_doubt(client: FakeClient, doubt: DoubtView = DOUBT) -> None:
    worker = replace(client.view.jobs[0], state=JobState.DOUBT, doubt=doubt)
    client.view = replace(client.view, jobs=(worker, *client.view.jobs[1:]))


@pytest.mark.parametrize("verb", ["jobs", "ps"])
def test_a_doubt_stands_below_the_list_with_its_time_and_what_each_choice_means(
    client: FakeClient, omview: Omview, verb: str
) -> None:
    in_doubt(client)
    lines = omview(verb).out.splitlines()[-3:]
    assert re.fullmatch(
        r"! worker in doubt: birch was rebooted\. ash still has it\. Frozen at (\d+-\d+-\d+ )?\d\d:\d\d:\d\d\.",
        lines[0],
    )
    assert lines[1:] == [
        "    omview resolve worker rerun   it goes on on ash",
        "    omview resolve worker drop    it is given up",
    ]


def test_a_move_that_waits_is_no_doubt(client: FakeClient, omview: Omview) -> None:
    in_doubt(client, replace(DOUBT, waits=True, cut_age_s=None, choices=(Choice("off birch", "it is off"),)))
    assert omview("jobs").out.splitlines()[-2:] == [
        "! worker waits: birch was rebooted. ash still has it.",
        "    omview resolve worker off birch   it is off",
    ]


def test_a_job_whose_home_is_gone_runs(client: FakeClient, omview: Omview) -> None:
    orphan = replace(
        DOUBT, runs=True, waits=True, cut_age_s=None, choices=(Choice("takeover", "birch becomes its home"),)
    )
    in_doubt(client, orphan)
    assert omview("jobs").out.splitlines()[-2:] == [
        "! worker without a home: birch was rebooted. ash still has it.",
        "    omview resolve worker takeover   birch becomes its home",
    ]


UNHEARD = DoubtView(
    "it ran on birch, which has not been heard of for 40 s",
    (Choice("off birch", "it is lost"), Choice("drop", "it is given up")),
    None,
    holder=2,
    missing=2,
    waits=True,
    unheard_s=40.0,
)


def test_a_job_whose_node_is_gone_may_be_lost(client: FakeClient, omview: Omview) -> None:
    in_doubt(client, UNHEARD)
    lines = omview("jobs").out.splitlines()
    assert "may be lost" in next(line for line in lines if " worker " in line)
    assert "! worker may be lost: it ran on birch, which has not been heard of for 40 s." in lines
    told = next(job for job in json.loads(omview("jobs", "--json").out) if job["name"] == "worker")
    assert (told["state"], told["doubt"]["unheard_s"], told["doubt"]["missing"]) == ("doubt", 40.0, "birch")
    said = omview("resolve", "worker", "off", "birch")
    assert (said.code, client.told) == (1, [])
    assert "may run twice" not in said.err
    assert "If birch comes back" in said.err


def test_a_lost_job_says_why(client: FakeClient, omview: Omview) -> None:
    worker = replace(client.view.jobs[0], state=JobState.LOST, note="lost: birch was rebooted")
    client.view = replace(client.view, jobs=(worker,))
    assert omview("jobs").out.splitlines()[-1] == "× worker is lost: birch was rebooted."


@pytest.mark.parametrize(
    ("up", "asks", "word"), [(True, "ash is up and is the home of worker", "anyway"), (False, "stay on ash", "")]
)
def test_a_takeover_is_asked_about_first(client: FakeClient, omview: Omview, up: bool, asks: str, word: str) -> None:
    worker = replace(client.view.jobs[0], home=1, node=2)
    ash = replace(client.view.nodes[0], state=NodeState.UP if up else NodeState.LOST)
    client.view = replace(client.view, jobs=(worker, *client.view.jobs[1:]), nodes=(ash, *client.view.nodes[1:]))
    said = omview("resolve", "worker", "takeover")
    assert (said.code, client.told) == (1, [])
    assert asks in said.err
    assert "birch becomes" in said.err
    assert omview("resolve", "worker", "takeover", "--yes").code == 0
    assert client.told == [("resolve", worker.id, "takeover", word)]


def test_a_job_at_home_is_not_taken_over(client: FakeClient, omview: Omview) -> None:
    worker = replace(client.view.jobs[0], home=1, node=1)
    client.view = replace(client.view, jobs=(worker, *client.view.jobs[1:]))
    said = omview("resolve", "worker", "takeover", "--yes")
    assert (said.code, client.told) == (1, [])
    assert "worker runs at its home" in said.err


def test_a_doubt_in_json(client: FakeClient, omview: Omview) -> None:
    in_doubt(client)
    worker, twin = json.loads(omview("jobs", "--json").out)[:2]
    assert worker["doubt"] == {
        "text": "birch was rebooted. ash still has it",
        "waits": False,
        "runs": False,
        "unheard_s": None,
        "cut_age_s": 61.0,
        "holder": "ash",
        "missing": "birch",
        "choices": [
            {"word": "rerun", "meaning": "it goes on on ash"},
            {"word": "drop", "meaning": "it is given up"},
        ],
    }
    assert twin["doubt"] is None


def test_stopped_copies_with_their_sizes(client: FakeClient, omview: Omview) -> None:
    said = omview("ps", "--stopped")
    head, row = said.out.splitlines()
    assert head.split() == "ID NAME ON STATE IMAGES MEMORY AGE HOME OTHER END WAITS FOR".split()
    assert row.split()[:6] == ["bb220000", "twin", "ash", "sealed", "5M", "9M"]
    assert row.endswith("cedar  birch      confirmation from the destination or its home")
    assert said.err == "omview: cedar did not answer within 3 s.\n"
    (copy,) = json.loads(omview("ps", "--stopped", "--json").out)
    assert (copy["job"], copy["node"], copy["images_bytes"], copy["peer"]) == (TWIN_A, "ash", 5 << 20, "birch")


@pytest.mark.parametrize("choice", ["rerun", "salvage", "drop"])
def test_a_choice_goes_to_the_home_of_the_job(client: FakeClient, omview: Omview, choice: str) -> None:
    assert omview("resolve", "worker", choice).out == "worker goes on on birch.\n"
    assert client.told == [("resolve", WORKER, choice, "")]


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("worker", "off", "birch"), ("resolve", WORKER, "off", "2")),
        (("bb22", "voided"), ("carry", TWIN_A, "voided", "")),
        (("bb22", "drop", "--here"), ("carry", TWIN_A, "drop", "")),
    ],
)
def test_an_oath_is_asked_for_and_changes_nothing_before(
    client: FakeClient, omview: Omview, words: tuple[str, ...], told: tuple[object, ...]
) -> None:
    in_doubt(client)
    said = omview("resolve", *words)
    assert (said.code, said.out, client.told) == (1, "", [])
    assert "with --yes" in said.err
    assert omview("resolve", *words, "--yes").code == 0
    assert client.told == [told]


def test_no_oath_about_a_job_that_is_in_no_doubt(client: FakeClient, omview: Omview) -> None:
    said = omview("resolve", "worker", "off", "birch", "--yes")
    assert (said.code, client.told) == (1, [])
    assert said.err.startswith("omview: worker is not in doubt: there is nothing to decide.\n")


def test_a_missing_choice_is_one_sentence(omview: Omview) -> None:
    said = omview("resolve", "worker")
    assert said.code == 2
    assert said.err.splitlines()[0].endswith(
        "Choose from: rerun, salvage, drop, off, takeover, void, voided, source, destination."
    )


def test_words_with_a_proof_need_no_oath(client: FakeClient, omview: Omview) -> None:
    assert omview("resolve", "bb22", "void").code == 0
    assert omview("resolve", TWIN_A, "voided", "4f2a").code == 0
    assert client.told == [("carry", TWIN_A, "void", ""), ("carry", TWIN_A, "voided", "4f2a")]
    said = omview("resolve", "aa11", "void")
    assert said.err.splitlines()[0] == "omview: No stopped copy of 'aa11' is here."


@pytest.mark.parametrize(
    "words", [("worker", "off"), ("worker", "rerun", "birch"), ("worker", "rerun", "--here"), ("worker", "maybe")]
)
def test_words_that_do_not_go_together_are_wrong_usage(
    client: FakeClient, omview: Omview, words: tuple[str, ...]
) -> None:
    assert omview("resolve", *words).code == 2
    assert client.told == []


def test_a_move_is_cancelled(client: FakeClient, omview: Omview) -> None:
    assert omview("migrate", "--cancel", "worker").out == "worker stays on birch.\n"
    assert client.told == [("cancel", WORKER)]
    said = omview("migrate", "--cancel", "worker", "--json")
    assert json.loads(said.out) == {"job": WORKER, "result": "worker stays on birch."}
    assert omview("migrate", "--cancel", "worker", "birch").code == 2
    assert omview("migrate", "--cancel", "--lazy", "worker").code == 2
    assert omview("migrate", "--cancel", "--limit", "5M", "worker").code == 2
    assert omview("migrate", "worker").code == 2


def test_ctrl_c_says_that_the_move_goes_on_and_how_to_cancel_it(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupted(*asked: object, **named: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(client, "migrate", interrupted)
    said = omview("migrate", "worker", "ash")
    assert said.code == 130
    assert said.err.strip() == "omview: the move of worker continues. To cancel it: omview migrate --cancel worker"


def test_stopped_copies_of_one_node(client: FakeClient, omview: Omview) -> None:
    said = omview("ps", "--stopped", "--node", "birch")
    assert (said.out, said.err) == ("No stopped copies.\n", "")
    assert "twin" in omview("ps", "--stopped", "--node", "ash", "-n", "1").out
    assert "filter is ignored" in omview("ps", "--stopped", "cpu>5").err
