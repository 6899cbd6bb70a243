"""A workflow with a failed, a finished and a running step."""

from omcore.types import JobId, JobState, JobView, QueueView
from omcore.types.workflows import BatchView, Workflow
from tests.support import demo

FLOW = Workflow("f" * 32, "snakemake-7", JobId(""), True, 60, QueueView(True, running=1, done=58, failed=1))


def step(number, state, workflow=FLOW):
    ended = state != "running"
    return JobView(
        *(demo.job_id(70 + number), f"uuid-{number}", ("sh", "-c", f"./work {number}"), "ana", 1, 1, 0),
        state=JobState.ENDED if ended else JobState.STARTING,
        status=int(state == "failed") if ended else None,
        ended_at=(demo.clock() - 100 + number) * ended,
        queue=QueueView(True, **{state: 1}),
        batch=BatchView(f"rule_{number}", "singular" * (state == "failed"), workflow=workflow),
    )


STEPS = (step(1, "failed"), step(2, "done"), step(3, "running"))
