"""The programs in docs/reference/api.md run as anybody's would: saved to a file, beside a real engine."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.lab.cluster import Cluster, counted, finish

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

PAGE = Path(__file__).parents[2] / "docs/reference/api.md"


def begin(cluster: Cluster, title: str, *words: str) -> subprocess.Popen[bytes]:
    """Start the program below this title on node1."""
    found = re.search(rf"^## {title}\n+```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    assert found, title
    program = cluster.shared / "program.py"
    program.write_text(found[1])
    command = cluster.words("node1", sys.executable, str(program), *words)
    return subprocess.Popen(command, cwd=cluster.shared, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


@pytest.mark.long
def test_the_first_program_prints_the_loads_of_all_nodes(cluster: Cluster) -> None:
    with begin(cluster, "Watch the loads of all nodes") as program:
        assert program.stdout is not None
        line = program.stdout.readline().decode()
        again = program.stdout.readline().decode()
        program.terminate()
    for said in (line, again):
        assert re.fullmatch(r"node1=\d+\.\d\d node2=\d+\.\d\d node3=\d+\.\d\d\n", said)


def test_the_second_program_moves_what_it_starts_and_ends_as_that_does(cluster: Cluster) -> None:
    stop = cluster.shared / "stop-api"
    program = begin(cluster, "Start a job, move it, wait for it", "node2", "python3", "ticker.py", str(stop), "7")
    assert program.stderr is not None
    assert program.stderr.readline() == b"on node2 now\n"
    stop.touch()
    status, out, _ = finish(program)
    assert status == 7
    counted(out, 1)


@pytest.mark.long
def test_the_second_program_says_in_words_what_is_wrong(cluster: Cluster) -> None:
    status, out, err = finish(begin(cluster, "Start a job, move it, wait for it", "node2", "no-such-program"))
    assert (status, out) == (1, b"")
    assert b"no-such-program" in err
    assert b"Traceback" not in err


@pytest.mark.long
@pytest.mark.parametrize("node", ["node2", "node9"])
def test_the_second_program_prints_the_output_of_a_job_that_does_not_move(cluster: Cluster, node: str) -> None:
    assert finish(begin(cluster, "Start a job, move it, wait for it", node, "echo", "hi"))[:2] == (0, b"hi\n")
