"""What one user sees of another's programs."""

from __future__ import annotations

import pytest

from omcore.types import PastProgram, ProcKey, ProcView, replace
from omcore.users.visibility import eye_of, jobs_seen, proc_hides, programs_seen, seen, sessions_seen
from tests.support import demo


def row(user: str) -> ProcView:
    return ProcView(ProcKey(1, 7, 9), 1, user, "S", 0.0, 0, 0.0, 1, "sh", "sh -c secret")


@pytest.mark.parametrize(
    ("options", "hides"),
    [("rw", False), ("rw,hidepid=0", False), ("rw,hidepid=off", False)]
    + [(f"rw,gid=5,hidepid={word}", True) for word in ("1", "2", "4", "invisible", "noaccess", "ptraceable")],
)
def test_what_proc_hides_its_mount_says(options: str, hides: bool) -> None:
    line = f"22 1 0:20 / /proc rw,nosuid shared:3 - proc proc {options}"
    assert proc_hides(f"1 0 8:1 / / rw - ext4 /dev/a rw,hidepid=2\n{line}\n") is hides
    assert proc_hides(f"{line}\n23 22 0:21 / /proc rw - proc proc rw\n") is False  # the later one is in front


def test_ones_own_are_seen_whole_and_others_as_they_are_shown() -> None:
    rows = (row("ana"), row("bob"))
    assert seen(eye_of("ana", hides=False, names=False), rows) == rows
    assert seen(eye_of("ana", hides=True, names=True), rows) == rows[:1]
    assert [one.command for one in seen(eye_of("ana", hides=False, names=True), rows)] == ["sh -c secret", "[sh]"]
    assert seen(eye_of("", hides=True, names=False), (*rows, row(""))) == ()  # somebody of another node


def test_of_the_past_is_seen_what_would_have_been_seen_then() -> None:
    programs = PastProgram("gcc", "ana", 90.0, 1), PastProgram("sort", "bob", 20.0, 1)
    assert programs_seen(None, programs) == programs
    assert programs_seen(eye_of("ana", hides=False, names=True), programs) == programs  # no more than names is kept
    assert programs_seen(eye_of("ana", hides=True, names=False), programs) == programs[:1]
    assert programs_seen(eye_of("", hides=True, names=False), programs) == ()


def test_jobs_of_others_are_seen_by_name() -> None:
    jobs = demo.view().jobs
    mine = jobs[0].user
    for job, shown in zip(jobs, jobs_seen(jobs, mine), strict=True):
        assert shown.command == (job.command if job.user == mine else job.command[:1])
    for job, shown in zip(jobs, jobs_seen(jobs, mine, hides=True), strict=True):
        assert shown == (job if job.user == mine else replace(job, command=(), pid=0))


def test_of_others_sessions_is_seen_what_who_tells() -> None:
    everybody = demo.people().sessions
    mine = everybody[0]
    for session, shown in zip(everybody, sessions_seen(everybody, mine.user), strict=True):
        assert shown == (
            session if session.user == mine.user else replace(session, front="", procs=(), out=(), inside="")
        )
    elsewhere = [session for session in everybody if session.key.node != mine.key.node]
    assert [s for s in sessions_seen(everybody, "nobody", mine.key.node) if s.key.node != mine.key.node] == elsewhere
    assert all(not shown.front and not shown.procs for shown in sessions_seen(everybody, ""))
