"""`omview can-move` and `omview matrix`: what they print, and what they answer to scripts."""

from __future__ import annotations

import json

from omcore.types import Check, Forecast, JobId, Machine, MatrixCell, MatrixNode, MatrixView, MovePlan
from omview.cli.matrix import matrix_lines
from tests.omview.cli.fake import WORKER, FakeClient, Omview
from tests.omview.cli.verdicts import FINE, TRACED, target

UDP = Check(False, False, "datagrams", "Datagrams are lost", loss=True)
MISSING = Check(False, True, "file_missing", "/data/x is not here", "Copy it.")


def plan(*checks: Check, targets: tuple[Forecast, ...] = ()) -> MovePlan:
    return MovePlan(WORKER, 2, 9 << 20, targets, checks, "worker")


def test_yes_is_told_with_a_forecast(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(FINE, targets=(target(1), target(3, MISSING)))
    said = omview("can-move", "worker")
    assert said.code == 0
    assert said.out.startswith("yes: worker on birch, 9 MiB\n")
    assert "0.12 s" in said.out
    assert "file_missing" in said.out
    assert "fix: Copy it." in said.out


def test_one_node_can_be_asked_for(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(FINE, targets=(target(1), target(3, MISSING)))
    said = omview("can-move", "worker", "--to", "cedar")
    assert said.code == 1
    assert said.out.startswith("no: worker")
    assert "ash" not in said.out
    assert omview("can-move", "worker", "--to", "home").code == 0
    assert "already" in omview("can-move", "worker", "--to", "birch").out


def test_loss_is_named(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(FINE, UDP, targets=(target(1),))
    said = omview("can-move", "worker")
    assert said.code == 0
    assert said.out.startswith("yes with loss: worker")
    assert "loss  datagrams" in said.out


def test_no_has_every_reason_and_fix(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(TRACED, MISSING, targets=(target(1),))
    said = omview("can-move", "worker")
    assert said.code == 1
    assert "fix: End the debugger first." in said.out
    assert "/data/x" in said.out


def test_a_process_that_is_no_job(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(Check(False, True, "no_job", "sleep 77 is no job", "Start it with: omview run"))
    said = omview("can-move", "77", "--json")
    assert said.code == 1
    answer = json.loads(said.out)
    assert (answer["job"], answer["pid"], answer["verdict"]) == (None, 77, "no")
    assert answer["checks"][0] == {
        "code": "no_job",
        "result": "no",
        "text": "sleep 77 is no job",
        "fix": "Start it with: omview run",
    }


def test_json_tells_all_targets(client: FakeClient, omview: Omview) -> None:
    client.planned = plan(FINE, UDP, targets=(target(1), target(3, MISSING)))
    answer = json.loads(omview("can-move", "worker", "--json").out)
    assert answer["verdict"] == "yes with loss"
    assert [(one["node"], one["verdict"]) for one in answer["targets"]] == [("ash", "yes with loss"), ("cedar", "no")]
    assert answer["targets"][0]["freeze_s"] == 0.12


def test_a_wrong_name_is_a_wrong_usage(client: FakeClient, omview: Omview) -> None:
    assert omview("can-move", "nobody").code == 1
    assert omview("can-move", "worker", "--to", "mars").code == 1


# -- the matrix

BIRCH = Machine("x86_64", "6.18.1", "Debian GNU/Linux 12", "glibc 2.36", (4, 2, 1), "AMD EPYC 7R13 Processor", ("avx",))


def machines(count: int) -> MatrixView:
    nodes = tuple(MatrixNode(n, f"node-with-a-name-{n}", BIRCH) for n in range(1, count + 1))
    cpu = (Check(False, True, "cpu", "The CPU here lacks avx512f"),)
    kernel = (Check(False, False, "kernel_older", "Kernel 5.10 here is older"),)
    return MatrixView(nodes, (MatrixCell(1, 2, cpu), MatrixCell(2, 1, kernel)))


def test_four_nodes_fit_into_eighty_columns_with_words() -> None:
    lines = matrix_lines(machines(4), colour=False)
    assert all(len(line) <= 80 for line in lines)
    assert lines[1].split()[-4:] == ["no", "c", "yes", "yes"]
    assert lines[2].split()[1:4] == ["yes", "k", "-"]
    assert "  c  its CPU lacks instructions" in lines
    assert "  k  older kernel there" in lines


def test_thirty_nodes_fit_into_eighty_columns_with_letters() -> None:
    lines = matrix_lines(machines(30), colour=False)
    assert all(len(line) <= 80 for line in lines)
    assert lines[2].split()[2:5] == ["·", "C", "+"]
    assert lines[3].split()[2:5] == ["k", "·", "+"]
    assert len(lines) == 2 + 30 + 1 + 3


def test_the_matrix_for_people_and_for_scripts(client: FakeClient, omview: Omview) -> None:
    silent = MatrixNode(9, "lost", error="lost did not answer within 5 s.")
    view = machines(2)
    client.machines = MatrixView((*view.nodes, silent), view.cells, left_out=3)
    said = omview("matrix")
    assert said.code == 0
    assert "glibc 2.36" in said.out
    assert "lost did not answer" in said.out
    assert "3 more nodes" in said.out
    answer = json.loads(omview("matrix", "--json").out)
    assert [node["error"] for node in answer["nodes"]] == [None, None, "lost did not answer within 5 s."]
    assert answer["pairs"][0]["verdict"] == "no"
    assert answer["pairs"][1]["checks"][0]["result"] == "note"


def test_one_node_alone_is_no_matrix(client: FakeClient, omview: Omview) -> None:
    said = omview("matrix", "birch")
    assert said.code == 0
    assert said.out.splitlines()[-1].startswith("Name at least two nodes")


def test_a_job_id_of_digits_is_still_found_by_its_name(client: FakeClient, omview: Omview) -> None:
    view = client.view
    named = [job for job in view.jobs if job.id == WORKER]
    assert named
    client.planned = plan(FINE)
    assert json.loads(omview("can-move", "aa11", "--json").out)["job"] == JobId(WORKER)
