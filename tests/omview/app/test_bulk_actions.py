"""Many at once: each once, each with its reason, and not all to the same node."""

from __future__ import annotations

from omcore.language.fields import PROCESSES
from omcore.language.query import parse
from omcore.types import Forecast, MovePlan, replace
from omview.model import bulk
from omview.model import process_rows as procs
from omview.model.bulk import BulkAction
from tests.support import demo
from tests.support.appkit import STILL, running, shows, until


def chosen(text: str, verb: BulkAction) -> dict[str, str]:
    rows = procs.see(demo.processes(), demo.view(), parse(text, PROCESSES))
    return {item.name: item.note for item in bulk.items(verb, rows)}


def test_each_job_is_named_once_with_what_speaks_against_it() -> None:
    assert chosen("node=birch user=chen job", "lock") == {"make": "", "octave": ""}
    assert chosen("mysqld or blastp or sshd", "move") == {
        "mysqld": "it is locked",
        "blastp": "it is moving",
        "sshd": "it is not a job",
    }
    assert chosen("sshd or mysqld", "kill") == {"sshd": "", "mysqld": ""}
    assert chosen("mysqld", "lock") == {"mysqld": "it is locked already"}
    assert chosen("ffmpeg or povray", "home") == {"ffmpeg": "it is at home", "povray": bulk.ASKING}
    assert chosen("ffmpeg", "continue") == {"ffmpeg": "it runs already"}


def test_what_is_best_for_one_is_not_for_all() -> None:
    rows = procs.see(demo.processes(), demo.view(), parse("user=ana,ben movable node=atlas", PROCESSES))
    targets = tuple(
        Forecast(
            node=number,
            ok=True,
            load_now=load,
            load_with=load + 0.5,
            freeze_s=0.4,
            mem_free_bytes=0,
            cores=4,
            verdict="",
        )
        for number, load in ((1, 2.0), (3, 0.1), (4, 0.3))
    )
    plan = MovePlan(demo.JOBS[0].id, 1, 0, targets)
    items = bulk.spread(bulk.planned(item, "move", plan) for item in bulk.items("move", rows))
    assert [item.dest for item in items] == [3, 4, 3]
    refused = replace(plan, targets=(replace(targets[1], ok=False, reason="it is full"),))
    assert bulk.planned(items[0], "move", refused).note == "it is full"
    assert bulk.planned(items[0], "move", "gone").note == "gone"


async def test_one_key_brings_all_jobs_of_a_node_home_after_a_question() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "H") as (app, pilot):
        await shows(app, pilot, "Bring 2 jobs home?")
        await shows(app, pilot, "Yes, bring 2 home")
        assert not [call for call in client.calls if call[0] == "migrate"]
        await pilot.press("y")
        await until(pilot, lambda: len([call for call in client.calls if call[0] == "migrate"]) == 2)
        assert {call[2] for call in client.calls if call[0] == "migrate"} == {"1"}
        await pilot.press("3", "right_square_bracket", "right_square_bracket", "right_square_bracket", "1", "H")
        await shows(app, pilot, "No job of cedar is away.")
