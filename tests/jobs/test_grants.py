"""Notes of moves that were granted here."""

from __future__ import annotations

import os
from pathlib import Path

from omcore.handoff.records import Epoch
from omcore.jobs.grants import KEPT, Grants, Notes
from omcore.types import JobId

JOB = JobId("a" * 32)


def test_a_grant_is_remembered_by_the_next_engine_and_forgotten_in_time(tmp_path: Path) -> None:
    grants = Grants(tmp_path)
    assert grants.load(JOB) == Notes()
    for number in range(2, 2 * KEPT + 4, 2):
        grants.note(JOB, Epoch(0, number))
    assert Grants(tmp_path).load(JOB).granted == {Epoch(0, number) for number in range(4, 2 * KEPT + 4, 2)}
    grants.sweep()
    assert grants.load(JOB).granted
    os.utime(tmp_path / "granted" / JOB, (1, 1))
    grants.sweep()
    assert grants.load(JOB) == Notes()


def test_what_makes_no_sense_is_no_note(tmp_path: Path) -> None:
    grants = Grants(tmp_path)
    (tmp_path / "granted").mkdir()
    (tmp_path / "granted" / JOB).write_text("0.2\nnonsense\n")
    assert grants.load(JOB) == Notes()
    (tmp_path / "granted" / JOB).unlink()
    (tmp_path / "granted").rmdir()
    (tmp_path / "granted").write_text("in the way")
    grants.note(JOB, Epoch(0, 2))
    grants.sweep()
    assert grants.load(JOB) == Notes()


def test_a_promise_without_its_grant_proves_that_nothing_ran_and_a_damaged_file_proves_nothing(tmp_path: Path) -> None:
    grants = Grants(tmp_path)
    for number in range(2, 44, 2):
        assert grants.promise(JOB, Epoch(0, number))
        if number != 42:
            assert grants.grant(JOB, Epoch(0, number))
            grants.note(JOB, Epoch(0, number))
            assert grants.load(JOB).promised <= grants.load(JOB).granted
    assert grants.load(JOB).promised - grants.load(JOB).granted == {Epoch(0, 42)}
    with (tmp_path / "granted" / JOB).open("a") as file:
        file.write("0.")
    assert grants.load(JOB) == Notes()
