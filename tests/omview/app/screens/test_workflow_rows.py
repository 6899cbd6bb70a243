"""A workflow is one row on screens 1 and 8, and unfolds to its steps."""

import pytest

from omcore.types import EventView, QueueView, replace
from omcore.types.workflows import BatchView
from omcore.users.visibility import jobs_seen
from omview.model.job_order import ordered
from omview.model.job_rows import row_label, state_of
from omview.model.workflows import workflows
from tests.omview.steps import FLOW, STEPS, step
from tests.support import demo
from tests.support.appkit import running, shows, text


def rows(jobs, unfolded=()):
    return ordered(demo.view(jobs=jobs), workflows=workflows(jobs), unfolded=unfolded)


def test_the_row_has_the_counts_of_the_home_and_unfolds_with_failures_first():
    (row,) = rows(STEPS)
    assert row.queue.words == "58/60 done, 1 failed, 1 running"
    assert list(map(row_label, rows(STEPS, {row.id}))) == ["snakemake-7", "rule_1", "rule_3", "rule_2"]


def test_the_only_job_of_a_program_is_no_workflow():
    assert list(map(row_label, rows((step(1, "done", replace(FLOW, steps=1)),)))) == ["uuid-1"]


def test_the_only_job_of_a_program_has_its_title_if_its_name_is_a_uuid():
    only = replace(step(1, "failed", replace(FLOW, steps=1)), name="d3a12b72-ac1d-42e6-9ae6-66762966c2c6-1")
    assert row_label(only) == "rule_1"


def test_a_job_that_submits_is_inside_its_workflow_and_its_failure_counts():
    head = replace(step(9, "failed"), batch=None)
    done = replace(FLOW, job=head.id, runs=False, steps=1, tasks=QueueView(True, done=1))
    (row,) = rows((head, step(1, "done", done)))
    assert state_of(row) == "failed"


def test_other_users_see_neither_titles_nor_errors():
    assert jobs_seen(STEPS, "bob")[0].batch == BatchView(workflow=FLOW)
    assert "snakemake" not in repr(jobs_seen(STEPS, "bob", hides=True))


@pytest.mark.io
async def test_enter_unfolds_the_row_that_screen_1_shows_too():
    events = tuple(EventView(n, 1.0, "failed", name, "with status 1") for n, name in enumerate(("uuid-1", "uuid-1.1")))
    async with running(demo.DemoClient(replace(demo.view(jobs=STEPS), events=events))) as (app, pilot):
        await shows(app, pilot, "58/60 done")
        assert "failed      rule_1" in text(app)
        assert "uuid" not in text(app)
        await pilot.press("8")
        await shows(app, pilot, "× rule_1  singular")
        assert "rule_3" not in text(app)
        await pilot.press("enter")
        await shows(app, pilot, "./work 3")
        await pilot.press("enter", "slash", *"rule_2")
        await shows(app, pilot, "./work 2")
