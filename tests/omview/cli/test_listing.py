"""The listings: fields of --json, tables that fit, nothing of a terminal in a pipe."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator

import pytest

from omcore.language.signals import ending
from omcore.types import (
    AlertView,
    ClusterView,
    Gauges,
    GpuView,
    JobId,
    JobState,
    PastAlert,
    ProcDelta,
    RuleView,
    replace,
)
from omview.cli import listing, output
from omview.cli.listing import gather_processes
from tests.omview.cli.fake import OVER, WORKER, FakeClient, Omview, proc

NODE_FIELDS = "name number state load cpu_percent mem_used_bytes mem_total_bytes cores age_s speed settings"
JOB_FIELDS = (
    "id name command user home node pid state locked moves note doubt wishes part_of net ports home_ports checkpoints"
    " status end cancelled timed_out request task_of comment error workflow tasks"
    " directory started ended cpu_s peak_bytes reason"
)


def test_nodes_json_has_the_promised_fields(client: FakeClient, omview: Omview) -> None:
    rows = json.loads(omview("nodes", "--json").out)
    assert [" ".join(row) for row in rows] == [NODE_FIELDS] * 3
    assert rows[0] | {"age_s": 0.4} == {
        "name": "ash",
        "number": 1,
        "state": "up",
        "load": 1.25,
        "cpu_percent": 62.5,
        "mem_used_bytes": 1 << 30,
        "mem_total_bytes": 4 << 30,
        "cores": 2.0,
        "age_s": 0.4,
        "speed": 1.0,
        "settings": {
            "balance": False,
            "stay": False,
            "lstay": False,
            "block": False,
            "quiet": False,
            "drain": False,
            "isolated": False,
            "speed": None,
            "max_guests": None,
        },
    }
    assert client.closed


def test_figures_of_a_node_never_heard_are_null_not_zero(client: FakeClient, omview: Omview) -> None:
    cedar = json.loads(omview("nodes", "--json").out)[2]
    assert (cedar["state"], cedar["load"], cedar["age_s"]) == ("lost", None, None)
    assert "?" in omview("nodes").out.splitlines()[3]


def test_jobs_json_has_the_promised_fields(client: FakeClient, omview: Omview) -> None:
    rows = json.loads(omview("jobs", "--json").out)
    assert {" ".join(row) for row in rows} == {JOB_FIELDS}
    worker = rows[0]
    assert (worker["home"], worker["node"], worker["moves"]) == ("ash", "birch", 3)
    assert worker["command"] == "sleep '1 000'"


def test_parts_stand_below_their_job_which_is_all_of_them(client: FakeClient, omview: Omview) -> None:
    worker = replace(next(job for job in client.view.jobs if job.id == WORKER), cpu_percent=10.0, node=1)
    part = replace(worker, id=JobId("cd" * 16), name="worker/64", node=2, cpu_percent=90.0, part_of=WORKER)
    client.view = replace(client.view, jobs=(part, worker))
    rows = [line.split() for line in omview("jobs").out.splitlines()]
    assert [row[1] for row in rows[1:]] == ["worker", "worker/64"]
    assert "+1" in rows[1]
    assert "100" in rows[1]


def test_ended_jobs_are_listed_only_on_request(client: FakeClient, omview: Omview) -> None:
    assert OVER not in {row["id"] for row in json.loads(omview("jobs", "--json").out)}
    assert OVER in {row["id"] for row in json.loads(omview("jobs", "--all", "--json").out)}


def test_ps_shows_the_busiest_of_all_nodes_first(client: FakeClient, omview: Omview) -> None:
    rows = json.loads(omview("ps", "--json").out)
    assert [(row["node"], row["pid"]) for row in rows] == [("ash", 11), ("birch", 20), ("ash", 10)]
    assert [row["job"] for row in rows] == [WORKER, None, None]


def test_ps_options_choose_and_order(client: FakeClient, omview: Omview) -> None:
    assert [row["pid"] for row in json.loads(omview("ps", "--json", "--node", "2").out)] == [20]
    assert [row["pid"] for row in json.loads(omview("ps", "--json", "--jobs").out)] == [11]
    assert [row["pid"] for row in json.loads(omview("ps", "--json", "--sort", "pid", "-n", "2").out)] == [10, 11]
    assert omview("ps", "--sort", "colour").code == 2


def test_ps_names_a_node_that_does_not_answer(client: FakeClient, omview: Omview) -> None:
    client.deltas[1] = ProcDelta((), missing=(2,))
    said = omview("ps")
    assert (said.code, said.err) == (0, "omview: birch did not answer in time.\n")
    assert "busy --flag" in said.out


async def test_a_first_list_without_cpu_figures_is_followed_by_one_more(client: FakeClient) -> None:
    client.deltas = [
        ProcDelta((1,), (proc(1, 10, 0.0, "init"), proc(1, 11, 0.0, "gone")), full=True),
        ProcDelta((1,), (proc(1, 10, 7.0, "init"),), gone=(proc(1, 11, 0.0, "gone").key,)),
        ProcDelta((1,), (proc(1, 99, 7.0, "late"),)),
    ]
    rows, missing = await gather_processes(client, {1})
    assert [(row.key.pid, row.cpu_percent) for row in rows] == [(10, 7.0)]
    assert missing == set()


async def test_a_node_that_stays_silent_is_not_waited_for_as_long_as_one_that_is_slow(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def then_nothing(nodes: tuple[int, ...]) -> AsyncIterator[ProcDelta]:
        yield ProcDelta((1,), (proc(1, 10, 7.0, "init"),), full=True)
        await asyncio.Event().wait()

    monkeypatch.setattr(client, "processes", then_nothing)
    monkeypatch.setattr(listing, "PROCESSES_WITHIN_S", 3600.0)
    monkeypatch.setattr(listing, "SILENT_S", 0.01)
    rows, missing = await gather_processes(client, {1, 2})
    assert [row.key.pid for row in rows] == [10]
    assert missing == {2}


def test_a_pipe_gets_whole_lines_without_colour(client: FakeClient, omview: Omview) -> None:
    for verb in ("nodes", "jobs", "ps"):
        said = omview(verb)
        assert said.code == 0
        assert "\x1b" not in said.out
        assert said.out.isprintable() or "\n" in said.out


@pytest.mark.parametrize("width", [200, 80, 60, 40])
def test_a_table_keeps_to_the_width(width: int) -> None:
    columns = (output.Column("NAME"), output.Column("NR", "right", keep=1), output.Column("COMMAND", cut=True))
    lines = output.table_lines(columns, [["birch", "12", "python3 " + "x" * 300 + " end.py"]], width, colour=False)
    assert max(map(len, lines)) <= width
    assert lines[1].startswith("birch")
    assert lines[1].endswith("d.py")


def test_columns_that_may_go_go_where_it_is_narrow() -> None:
    columns = (output.Column("NAME"), output.Column("NR", "right", keep=1), output.Column("AGE", keep=2))
    assert output.table_lines(columns, [["birch", "12", "0.4 s"]], 11, colour=False) == ["NAME   NR", "birch  12"]


def test_foreign_text_cannot_drive_the_terminal() -> None:
    lines = output.table_lines((output.Column("NAME"),), [["\x1b]52;evil\x07\u202e"]], None, colour=True)
    assert lines[1] == "\\x1b]52;evil\\x07\\u202e"


def test_what_is_too_long_goes_on_below_in_its_column() -> None:
    columns = (output.Column("WHEN"), output.Column("WHAT", wrap=True))
    what = "to birch at your order, via the key abc-def, " + "x" * 40
    lines = output.table_lines(columns, [["12:00", what], ["13:00", "short"]], 40, colour=False)
    assert max(map(len, lines)) <= 40
    assert lines[0] == "WHEN   WHAT"
    assert all(line[:7] in ("12:00  ", "13:00  ", " " * 7) for line in lines[1:])
    assert "".join(line[7:] for line in lines[1:-1]).replace(" ", "") == what.replace(" ", "")
    assert lines[-1] == "13:00  short"
    assert output.table_lines(columns, [["12:00", what]], None, colour=False)[1] == f"12:00  {what}"


def test_json_holds_no_control_byte(capsys: pytest.CaptureFixture[str]) -> None:  # attack case 34
    output.print_json(["\x1b[31m\x7f\x9b\n"])
    printed = capsys.readouterr().out
    assert json.loads(printed) == ["\x1b[31m\x7f\x9b\n"]
    assert printed.replace("\n", "").isascii()
    assert printed.replace("\n", "").isprintable()


def test_how_a_job_ended_is_said_for_people() -> None:
    assert [ending(status) for status in (0, 7, -9, -64, -99)] == [
        "0",
        "7",
        "by SIGKILL",
        "by SIGRTMAX",
        "by signal 99",
    ]


def test_listings_take_the_language_of_filters(client: FakeClient, omview: Omview) -> None:
    def rows(*words: str) -> list[str]:
        return [row["name"] for row in json.loads(omview(*words, "--json").out)]

    assert rows("ps", "cpu>20 node=birch or job") == ["busy", "other"]
    assert rows("ps", "cpu>20", "!job") == ["other"]
    assert rows("jobs", "node=birch", "moves>1") == ["worker"]
    assert rows("jobs", "cpu<1") == []  # what they use is not known
    assert rows("nodes", "load>1 up") == ["ash"]
    assert "No job matches" in omview("jobs", "zebra").out
    wrong = omview("ps", "cpu>>1")
    assert (wrong.code, wrong.err.splitlines()[0]) == (
        1,
        "omview: cpu>>1: a number is expected after >, such as 50.",
    )


def test_alerts_lists_rules_and_tries_one(client: FakeClient, omview: Omview) -> None:
    assert "No alert rules" in omview("alerts").out
    holds = (AlertView("load>1 -> lock", 1, "ash", 75.0, ("lock",), said="would lock worker (alerts_act is false)"),)
    client.ruled = (RuleView("load>1 -> lock", "nodes", ("lock",), False, holds),)
    assert "holds for 1 min: ash: would lock worker" in omview("alerts").out
    (row,) = json.loads(omview("alerts", "--json").out)
    assert (row["acts"], row["holds"][0]["name"], row["past"]) == (False, "ash", [])
    client.ruled = (replace(client.ruled[0], past=(PastAlert(1, 0.0, 120.0),), past_s=86400.0),)
    assert ": ash, true for 2 min more" in omview("alerts", "load>1 -> lock").out


def test_gpus_are_listed_filtered_by_and_among_the_metrics(client: FakeClient, omview: Omview) -> None:
    assert "GPU" not in omview("nodes").out
    ash, *others = client.view.nodes
    gauges = Gauges((GpuView("A100", 71.0, 31 << 30, 40 << 30),))
    client.view = replace(client.view, nodes=(replace(ash, gauges=gauges), *others))
    assert "31G/40G" in omview("nodes").out
    assert [row["gpus"][0]["name"] for row in json.loads(omview("nodes", "--json", "gpu>50").out)] == ["A100"]
    told = omview("metrics", "--node", "ash").out
    assert 'omview_gpu_busy_ratio{gpu="0",model="A100",node="ash"} 0.71' in told
    assert (told.endswith("# EOF\n"), "birch" in told) == (True, False)


def test_wide_characters_are_whole_and_aligned():
    columns = (output.Column("NAME"), output.Column("NOTE", wrap=True))
    rows = [["計算ジョブ", "a"], ["sim", "計算ジョブ 計算ジョブ"]]
    assert output.table_lines(columns, rows, None, colour=False) == [
        "NAME        NOTE",
        "計算ジョブ  a",
        "sim         計算ジョブ 計算ジョブ",
    ]
    assert output.table_lines(columns, rows, 26, colour=False)[2:] == [
        "sim         計算ジョブ",
        " " * 12 + "計算ジョブ",
    ]


@pytest.fixture
def night(client):
    now, (job, *_) = time.time(), client.view.jobs

    def one(name, state, status, ago_s):
        times = {"started_at": now - 9000, "ended_at": now - ago_s if ago_s else 0.0}
        return replace(job, id=name * 8, name=name, state=state, status=status, cpu_s=75.0, peak_bytes=3 << 30, **times)

    ended = one("good", JobState.ENDED, 0, 60), one("badd", JobState.ENDED, 137, 7200)
    jobs = one("runs", JobState.RUNNING, None, 0), *ended, one("gone", JobState.LOST, None, 600)
    client.view = replace(client.view, jobs=jobs)


@pytest.mark.parametrize(
    ("word", "names"),
    [
        ("-a", "badd gone good runs"),
        ("state=failed", "badd"),
        ("state=lost,running", "gone runs"),
        ("state=done", "good"),
        ("ended<1h", "gone good"),
        ("ended>1h", "badd"),
    ],
)
def test_jobs_are_chosen_by_state_and_end_and_come_in_the_order_of_time(night, omview, word, names):
    assert [row["name"] for row in json.loads(omview("jobs", "--json", word).out)] == names.split()


def test_a_listing_takes_no_repr_of_its_jobs(night, omview, monkeypatch):
    taken = []
    monkeypatch.setattr(ClusterView, "__repr__", lambda view: taken.append(view) or "")
    assert "badd" in omview("jobs", "-a").out
    assert not taken


def test_a_long_table_lays_out_each_different_cell_once(monkeypatch):
    cut = []
    monkeypatch.setattr(output, "cut_middle", lambda text, _: cut.append(text) or text)
    rows = [["done", str(number % 2)] for number in range(100)]
    lines = output.table_lines((output.Column("STATE"), output.Column("NR", "right")), rows, None, colour=False)
    assert (lines[-2:], len(cut)) == (["done    0", "done    1"], 5)


def test_an_ended_job_shows_its_use_and_its_reason(night, omview):
    line = next(line for line in omview("jobs", "-a").out.splitlines() if "badd" in line)
    assert {"1:15", "3.0G"} <= set(line.split())
    assert line.endswith("ended with status 137 (128 + SIGKILL)")
