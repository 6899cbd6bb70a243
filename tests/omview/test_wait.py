"""What `omview wait` says of jobs that have ended."""

import os
import time

from omcore.host.linux.user_name import user_name
from omcore.types import JobId, JobState, JobView, QueueView
from omview.cli import wait


def ended(name, state=JobState.ENDED, **more):
    user = user_name(os.getuid())
    return JobView(JobId(name), name, ("sh",), user, 1, 1, 0, state, ended_at=time.time() - 3600, **more)


def test_jobs_that_were_lost_or_ran_out_of_time_earlier_are_named_though_not_queued(capsys):
    jobs = [
        ended("lost", JobState.LOST),
        ended("lost/17", JobState.LOST, part_of=JobId("lost")),
        ended("late", status=124, timed_out=True),
        ended("grep", status=1),
        ended("fine", status=0),
    ]
    wait._name_earlier_failures(jobs, ())
    assert "not counted here: lost, late. See" in capsys.readouterr().err


def test_retry_is_not_suggested_for_a_list_that_has_been_deleted():
    for in_foreground in (False, True):
        job = ended("sweep", status=1, queue=QueueView(True, failed=1, in_foreground=in_foreground))
        assert ("omview retry" in wait._remark(job, among_others=False)) != in_foreground
