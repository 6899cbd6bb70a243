"""An everyday form works, and an ordinary mistake gets an answer that names the right command."""

import json
import shlex

import pytest

from omcore.errors import NEEDS_CRIU, CommandNotFound, Refused
from omcore.types import Forecast, MovePlan, Place
from omview.cli import fetch_criu
from omview.cli.root import VERBS
from tests.omview.cli.fake import WORKER

MISTAKES = [
    ("status", 2, "omview jobs"),
    ("run --array 1-9 x", 2, "--each - -- COMMAND {}"),
    ("run --dependency sim x", 2, "did you mean --after?"),
    ("run -t 2h x", 2, "did you mean --time?"),
    ("run -o log x", 2, "did you mean --output?"),
    ("run -e log x", 2, "--output FILE takes both"),
    ("logs sweep 17", 2, "omview logs sweep.17"),
    ("ls", 2, "omview jobs"),
    ("queue", 2, "omview jobs"),
    ("start sleep 9", 2, "omview run -- COMMAND"),
    ("python3 train.py", 2, "omview run -- COMMAND"),
    ("stop worker", 2, "omview kill JOB"),
    ("rm worker", 2, "omview kill JOB"),
    ("top", 2, "opens the app"),
    ("mv worker ash", 2, "omview migrate JOB NODE"),
    ("mvoe worker ash", 2, "mean move?"),
    ("migarte worker ash", 2, "mean migrate?"),
    ("log worker", 2, "mean logs?"),
    ("hosts", 2, "omview nodes"),
    ("init", 2, "omview add HOST"),
    ("pause worker", 2, "omview suspend JOB"),
    ("balance on", 2, "omview node all balance on"),
    ("config", 2, "omview help settings"),
    ("down", 2, "omview lab down"),
    ("lab create", 2, "omview lab up"),
    ("lab up 3", 2, "omview lab up -n 3"),
    ("lab exec node1", 2, "omview lab exec node1 -- bash"),
    ("migrate ash worker", 1, "omview migrate worker ash"),
    ("migrate home worker --dry-run", 1, "omview migrate worker home"),
    ("migrate worker", 2, "omview migrate worker best"),
    ("migrate worker to ash", 2, "omview migrate sim birch"),
    ("migrate worker ash --to birch", 2, "not both"),
    ("migrate wroker ash", 1, "mean worker?"),
    ("migrate worker brich", 1, "mean birch?"),
    ("migrate worker ash --dryrun", 2, "--dry-run"),
    ("migrate worker best", 1, "omview nodes"),
    ("node balance on", 1, "omview node all balance on"),
    ("node expel", 1, "omview node NODE expel"),
    ("kill birch", 1, "omview jobs node=birch"),
    ("kill -TREM worker", 2, "kill -l"),
    ("kill -0 worker", 2, "kill -l"),
    ("jobs --host ash", 2, "omview --host ... jobs"),
    ("job worker priority 3 --json", 2, "omview job worker --json"),
    ("save worker", 2, "omview save sim sim.saved"),
    ("run", 2, "omview run -- ./simulate"),
    ("run --node birch true", 2, "--on"),
    ("run --cores 4 true", 2, "add -q"),
    ("run --mem lots true", 2, "2G"),
    ("run 'a; b'", 127, "omview run -- sh -c 'a; b'"),
    ("run -d 'sleep 9'", 127, "sh -c 'sleep 9'"),
    ("run N=1 make", 127, "omview run -- env N=1 make"),
    ("run script.sh", 127, "omview run -- ./script.sh"),
]


@pytest.mark.parametrize(("line", "code", "answer"), MISTAKES)
def test_a_mistake_changes_nothing_and_leads_to_the_command(line, code, answer, client, omview, monkeypatch, tmp_path):
    async def not_found(spec, rest=None):
        raise CommandNotFound("command not found")

    monkeypatch.setattr("omview.cli.run._run", not_found)
    monkeypatch.setattr("omview.cli.run._start", not_found)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "script.sh").touch()
    said = omview(*shlex.split(line))
    assert (said.code, [call for call in client.told if call[0] != "best"]) == (code, [])
    assert answer in said.err


@pytest.mark.parametrize("name", [name for name, verb in VERBS.items() if not verb.help and name != "move"])
def test_an_internal_command_is_never_suggested(name, omview):
    assert name not in omview(f"{name}s").err.partition("hint:")[2]


@pytest.mark.parametrize(
    ("line", "call", "value"),
    [
        ("move worker ash", "migrate", "ash"),
        ("migrate worker --to ash", "migrate", "ash"),
        ("kill -9 worker", "signal", 9),
        ("kill worker -9", "signal", 9),
        ("kill -TERM worker", "signal", 15),
        ("kill -SIGINT worker", "signal", 2),
        ("kill -hup worker", "signal", 1),
        ("kill -sINT worker", "signal", 2),
    ],
)
def test_an_everyday_form_works(line, call, value, client, omview):
    assert (omview(*line.split()).code, client.told) == (0, [(call, WORKER, value)])


def test_one_job_has_the_fields_of_the_listing(client, omview):
    assert json.loads(omview("job", "worker", "--json").out) in json.loads(omview("jobs", "--json").out)


def test_best_is_another_node_that_can_take_the_job(client, omview):
    client.places = tuple(Place(*node, 0, 0, 1, 1, 0, 1) for node in ((2, "birch"), (1, "ash"), (3, "cedar")))
    client.planned = MovePlan(WORKER, 2, 0, tuple(Forecast(node, node == 3, 0, 0, 0, 0, 1, "") for node in (1, 3)))
    assert omview("migrate", "worker", "best").code == 0
    assert client.told[-1] == ("migrate", WORKER, "cedar")
    plan = omview("migrate", "worker", "best", "--dry-run").out
    assert "moves to cedar" in plan
    assert "stay on ash" in plan  # its home, not birch, where it runs


@pytest.mark.parametrize("against", ["", "no terminal", "another node lacks it", "declined"])
def test_a_missing_criu_is_offered(against, client, omview, monkeypatch, tmp_path):
    fetched = []
    client.result = Refused("there is no CRIU on ash", "Fetch it.", code=NEEDS_CRIU)
    monkeypatch.setattr(fetch_criu, "can_ask", lambda: against != "no terminal")
    monkeypatch.setattr(fetch_criu, "place", lambda: None if fetched or "lacks" in against else tmp_path)
    monkeypatch.setattr(fetch_criu, "fetch", lambda: fetched.append(True))
    monkeypatch.setattr("click.confirm", lambda *_, **__: against != "declined")
    said = omview("migrate", "worker", "ash")
    assert (said.code, said.err.count("no CRIU")) == (1, 1)
    assert bool(fetched) == ("try again" in said.err) == (not against)
