"""Why a process may not leave its job, and why a job with workers may not move."""

import pytest

from omcore.capture.failures import Refused
from omcore.forwarding.memory.job_memory import JobMemory
from omcore.forwarding.places import Loans
from omcore.host.processor.allowed_processors import TRACED_JOB, TRACED_WORKER


def put(rig, path, value):
    *owners, name = path.split(".")
    for owner in owners:
        rig = getattr(rig, owner)
    setattr(rig, name, value)


@pytest.mark.parametrize(
    ("state", "worker", "reason"),
    [
        (["job.tracer.catches"], False, TRACED_JOB[0]),
        (["job.calls.recorder", "job.calls.deputy_files"], False, "its job seeks in its output file"),
        (["job.calls.recorder"], False, "calls on files are watched, as for checkpoints"),
        (["job.forwarder.pid"], False, "it belongs to a worker"),
        (["job.tracer._answers"], True, TRACED_WORKER[0]),
        (["pod.parts._memory.leases.files"], False, "it would get a copy of /dev/shm"),
    ],
)
def test_a_part_is_refused(rig, state, worker, reason):
    root = rig.run().pid
    for path in state:
        put(rig, path, True)
    assert reason in rig.refusal("part", root=root, worker=worker, memory=False)
    assert not rig.pod.parts.busy


@pytest.mark.parametrize(
    ("owner", "name", "value", "reason"),
    [(JobMemory, "paged", True, "shares memory with workers"), (Loans, "outstanding", lambda _: True, "file in /tmp")],
)
def test_a_job_cannot_move_away_from_what_it_shares_with_workers(rig, monkeypatch, owner, name, value, reason):
    rig.pod.parts.refuse_if_sharing()
    monkeypatch.setattr(owner, name, value)
    with pytest.raises(Refused, match=reason):
        rig.pod.parts.refuse_if_sharing()


def test_a_job_without_paged_memory_sets_no_timer(rig):
    rig.run()
    assert rig.pod.parts.tend_memory() is None
