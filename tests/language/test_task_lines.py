"""What is read from the line of a list, and what is learnt about nodes that fail."""

import pytest

from omcore.language.task_lines import only_sets_up, programs_of
from omcore.scheduling.failing_nodes import FIRST_PAUSE_S, FailingNodes
from omview.cli import list_file


@pytest.mark.parametrize(
    ("line", "programs"),
    [
        ("mysim 1 &> 'a; b' # then; plot", "mysim"),
        ("A=1 nohup ./sim >log 2>&1 &", "./sim"),
        ("cd d && time mysim | gzip >out; ./plot", "mysim gzip"),
        ("mysim $(seed; other)", "mysim"),
        ("timeout -k 5 2h nice -n 19 mysim", "mysim"),
        ("mysim || fallback", ""),
        ("source env/bin/activate; mysim", ""),
        ("PATH=/opt/bin mysim", ""),
        ("$SIM 1", ""),
        ("f() { mysim; }; f", ""),
        ("for n in 1; do mysim; done", ""),
    ],
)
def test_only_plain_calls_count(line, programs):
    assert programs_of(line) == tuple(programs.split())


def test_lines_that_only_set_up_their_own_shell_are_known():
    idle = [
        "cd runs",
        " export A=1 B='x; y' # z",
        "A=1",
        "cd a; export B=$(pwd)",
        ". e/bin/activate",
        "module load gcc",
    ]
    working = ["cd runs && ./sim", "A=1 ./sim", "cdo info x", "setup", "source run.sh", "module load gcc; make"]
    assert list(filter(only_sets_up, idle + working)) == idle


def test_lines_from_a_script_get_warnings(monkeypatch):
    monkeypatch.setattr(list_file, "echo_expands", lambda: True)
    said = list(list_file.warnings_for(["cd a", "export B=1", "./sim &", "wait", r"echo '\begin'"]))
    assert [text.split("`")[1] for text in said] == ["cd a", "wait", r"echo '\begin'", "./sim &"]
    assert not list(list_file.warnings_for([r"echo -e 'a\tb'", r"echo a | tr a '\n'", "./sim & wait"]))


def test_a_failing_node_is_avoided_only_while_another_does_better():
    nodes, failing = ["a", "b"], FailingNodes()
    for _ in range(3):
        assert not failing.avoided(nodes, ["a"], 0)
        failing.ended("b", 1, 0.1, 0)
    assert (failing.avoided(nodes, ["a"], 1), failing.avoided(nodes, [], 1)) == ({"b"}, set())
    failing.ended("a", 0, 3, 3)
    assert failing.remark() == "tasks failed on b, but succeeded on a"
    assert (failing.avoided(nodes, [], FIRST_PAUSE_S), failing.avoided(nodes, ["b"], FIRST_PAUSE_S)) == (set(), {"b"})
    failing.ended("b", 1, 0.1, FIRST_PAUSE_S)
    assert (failing.avoided(nodes, [], 4 * FIRST_PAUSE_S), failing.avoided(["b"], [], 1)) == ({"b"}, set())


def test_a_program_is_required_while_its_only_node_is_away():
    failing = FailingNodes()
    failing.started("a", ["sim"])
    for program in ("sim", "typo"):
        failing.refused("b", program, 0)
    assert failing.required(["sim", "typo"], ["a", "b"]) == ("sim", "typo")
    assert failing.required(["sim", "typo"], ["b"]) == ("sim",)
