"""The shim reads the table of steps, which its job can replace by anything."""

import os

import pytest

from omcore.common import batch_steps


@pytest.fixture
def table(tmp_path, monkeypatch):
    monkeypatch.setattr(batch_steps, "TABLE", str(tmp_path / "table"))
    return tmp_path / "table"


def test_only_the_tasks_of_steps_are_listed(table):
    assert batch_steps.task_pids() is None
    table.write_bytes(b"3 2\n11,12 10 2 0\n- 13 1 0\n-1,\xff," + b"9" * 5000 + b" 14\n")
    assert batch_steps.task_pids() == {11, 12}


@pytest.mark.timeout(10)
def test_a_named_pipe_in_its_place_does_not_stop_the_shim(table):
    os.mkfifo(table)
    assert batch_steps.task_pids() == set()
