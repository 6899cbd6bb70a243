"""An absurd value in any place gets a short answer, also with little memory, and the engine still serves others."""

import os

import pytest

from tests.support.lab.all_users import shared_lab

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.xdist_group("large inputs"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]
VALUES = {"30 digits": "9" * 30, "400 digits": "9" * 400, "5,000 digits": "9" * 5000, "nan": "nan", "inf": "inf"}
RUN = ("name", "on", "only", "not", "priority", "max-moves", "mem", "fd", "port", "checkpoint", "keep")
SIMULATED = ("nodes", "jobs", "length", "busy", "speeds", "cores", "mem", "margin")
PLACES = (
    *(f"run --{option} @ -- true" for option in RUN),
    *(f"sim balance --nodes 2 --jobs 2 --length 1 --{option} @" for option in SIMULATED),
    *(f"sim gossip -n 4 {option} @" for option in ("-n", "-w", "--rounds", "--loss", "--dead", "--split")),
    *(f"migrate {words}" for words in ("@ node2", "his/@ node2", "his @", "his 1 --limit @", "his 1 --freeze @")),
    *(f"job his {setting} @" for setting in ("priority", "max-moves", "only")),
    *(f"{command} @" for command in ("logs", "jobs", "ps", "ps -N", "ps -n", "nodes", "best --mem", "can-move", "why")),
    *("node @", "node 1 speed @", "node 1 max-guests @", "decisions --until @", "kill @", "kill -s @ his"),
    *("restore his --at @", "checkpoints @", "tell @ hello", "record ~/recording --for @", "audit -n @", "help @"),
)
FILES = ("run --each /dev/zero", "join --token-file /dev/zero", "sim replay /dev/zero", "add --list /dev/zero")
UNCLEAR = ("internal error", "Traceback", "serialize", "Error:", "Expected `", "Exceeds the limit")


@pytest.fixture(scope="module")
def lab():
    with shared_lab(f"large{os.getpid()}") as made:
        made.type("bob", "omview run -d --name his -- sleep 9999")
        yield made


def answer(lab, words):
    """The status, and what is wrong with the answer."""
    said = lab.type("bob", f"ulimit -v 2000000; ulimit -t 20; s=0; omview {words} 2>&1 || s=$?; echo; echo $s")
    status = int(said.split()[-1])
    return status, said[:150] + said[-150:] if status in (137, 152) or any(word in said for word in UNCLEAR) else ""


@pytest.mark.parametrize("place", PLACES)
def test_a_value(lab, place):
    answers = {name: answer(lab, place.replace("@", value))[1] for name, value in VALUES.items()}
    assert {name: wrong for name, wrong in answers.items() if wrong} == {}


@pytest.mark.parametrize("words", FILES)
def test_a_file_without_an_end(lab, words):
    assert answer(lab, words) in ((1, ""), (2, ""))


def test_the_manual_states_the_limits(lab):
    page = lab.type("ana", "omview help limits")
    assert [limit for limit in ("200,000 files", "500 parts", "1,000,000 lines") if limit not in page] == []


def test_the_other_user_is_still_served(lab):
    assert lab.type("ana", "omview run --on node2 -- uname -n") == "node2\n"
