"""A job over several nodes is shown as one, and one of its processes can be sent off alone."""

from __future__ import annotations

import re

from omcore.types import JobId, ProcDelta, ProcKey, ProcView, replace
from omview.model import parts, process_rows
from omview.model.process_list import ProcList
from tests.support import demo
from tests.support.appkit import asked, running, shows, text

JOB = replace(demo.JOBS[0], name="four", node=1, home=1, pid=10, cpu_percent=99.0, rss_bytes=100)
PART = replace(JOB, id=JobId("ab" * 16), name="four/64", node=2, pid=7, part_of=JOB.id)
VIEW = demo.view(jobs=(PART, JOB), moves=())


def proc(node: int, pid: int, ppid: int, command: str, cpu: float, job: JobId) -> ProcView:
    return ProcView(
        key=ProcKey(node, pid, 1), ppid=ppid, user="ana", state="R", cpu_percent=cpu, rss_bytes=1, cpu_time_s=1.0,
        threads=1, name=command.split()[0], command=command, job=job, root=ppid == 1,
    )  # fmt: skip


PROCS = (
    proc(1, 10, 1, "bash four.sh", 0.0, JOB.id),
    proc(1, 11, 10, "awk here", 99.0, JOB.id),
    proc(1, 12, 10, f"omview-deputy {PART.id} 12 own", 0.0, JOB.id),
    proc(2, 7, 1, "awk there", 50.0, PART.id),
)


def test_a_part_stands_below_its_parent_and_its_deputy_is_not_shown() -> None:
    rows = process_rows.tree(process_rows.see(PROCS, VIEW, None), parts.parents(PROCS))
    assert [branch + seen.proc.command for seen, branch in rows] == ["bash four.sh", "├ awk here", "└ awk there"]


def test_the_cursor_goes_with_a_process_that_leaves_its_job() -> None:
    shown, (*others, deputy, there) = ProcList(), PROCS
    shown.book.apply(ProcDelta((1, 2), (*others, proc(1, 12, 10, "awk there", 50.0, JOB.id)), full=True))
    shown.update(VIEW, 100.0)
    shown.go_to(deputy.key, 100.0)
    shown.update(VIEW, 101.0)
    for now, delta in enumerate((ProcDelta((1,), (deputy,)), ProcDelta((2,), (there,))), 110):
        shown.book.apply(delta)
        shown.update(VIEW, now)
        assert (current := shown.current()) is not None
        assert current.proc.command == "awk there"
    assert shown.key == there.key


def test_a_job_means_all_of_it() -> None:
    assert parts.Families(VIEW).with_parts([JOB]) == parts.Families(VIEW).with_parts(VIEW.jobs) == [JOB, PART]
    whole = parts.Families(VIEW).summed(JOB)
    assert (whole.cpu_percent, whole.rss_bytes) == (198.0, 200)


async def test_m_means_the_job_and_p_then_the_process() -> None:
    client = demo.DemoClient(VIEW, PROCS)
    async with running(client, "3", "m") as (app, pilot):
        await shows(app, pilot, "p move only awk (PID 11)")
        await pilot.press("p")
        await shows(app, pilot, "It moves alone")
        await shows(app, pilot, "Yes, move it")
        await pilot.press("y")
        assert await asked(client, pilot, "move_part") == ("move_part", JOB.id, 11, "4")


async def test_h_gathers_the_parts_of_a_job_that_is_at_home() -> None:
    client = demo.DemoClient(VIEW, PROCS)
    async with running(client, "3", "h") as (app, pilot):
        await shows(app, pilot, "home?")
        await shows(app, pilot, "four/64")


async def test_with_jobs_only_a_script_has_the_figures_of_its_children_and_parts() -> None:
    async with running(demo.DemoClient(VIEW, PROCS), "3", "J", "slash", *"cpu>150", "enter") as (app, pilot):
        await shows(app, pilot, "1 of 4")
        assert re.search(r"10\+2 .* R +198 +3B .* four: bash", text(app))
