"""A running cluster written down, and run again: the work of its jobs, where they began, what a policy makes of it."""

from __future__ import annotations

import pytest

from omcore.errors import ConfigError, UsageError
from omcore.protocol.codec import from_json, to_json
from omcore.simulator.balancing_cluster import Policy
from omcore.simulator.recording import RecordedJob, RecordedNode, Recorder, Recording, replay
from omcore.types import (
    ClusterView,
    JobId,
    JobState,
    JobView,
    LoadSample,
    NodeId,
    NodeInfo,
    NodeState,
    NodeView,
)

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

NODES = tuple(RecordedNode(number, f"node{number}", 1.0, 1.0, 0) for number in (3, 5))


def node(number: int, speed: float = 1.0, state: NodeState = NodeState.UP) -> NodeView:
    key = NodeId(f"{number:064x}")
    sample = LoadSample(cores=2.0, speed=speed, mem_total_bytes=1 << 30)
    return NodeView(key, number, f"node{number}", state, False, 0.1, sample, NodeInfo(key, number, f"node{number}"))


def job(number: int, at: int, cpu_s: float | None, age_s: float, moves: int = 0) -> JobView:
    name = f"job{number}"
    return JobView(
        JobId(f"{number:032x}"), name, (name,), "ana", 3, at, 9, JobState.RUNNING, moves=moves, cpu_s=cpu_s,
        age_s=age_s, rss_bytes=number << 20,
    )  # fmt: skip


def view(*jobs: JobView) -> ClusterView:
    nodes = (node(3), node(5, speed=2.0), node(7, state=NodeState.LOST))
    return ClusterView(nodes[0].id, 3, "lab", "user", nodes, jobs, (), ())


def test_a_recording_holds_the_work_that_was_done_while_it_was_made() -> None:
    recorder = Recorder()
    recorder.take(view(job(1, 3, 100.0, 500.0)), 1000.0)
    recorder.take(view(job(1, 3, 102.0, 502.0), job(2, 3, 1.0, 1.5), job(4, 3, None, 1.0)), 1002.0)
    recorder.take(view(job(1, 5, 103.0, 503.0, moves=1), job(2, 3, 3.0, 3.5), job(4, 3, 0.01, 2.0)), 1004.0)
    made = recorder.recording()
    assert [(one.number, one.speed, one.cores) for one in made.nodes] == [(3, 1.0, 2.0), (5, 2.0, 2.0)]
    assert made.jobs == (
        RecordedJob("job1", 3, 0.0, 2.0 + 2 * 1.0, 1 << 20),  # twice the work in a second of the faster core
        RecordedJob("job2", 3, 0.5, 3.0, 2 << 20),
    )
    assert (made.length_s, made.moves) == (4.0, 1)
    assert from_json(to_json(made), Recording) == made


def test_a_replay_shows_what_a_policy_would_have_made_of_it() -> None:
    jobs = tuple(RecordedJob(f"j{n}", 3, 0.0, 60.0, 0) for n in range(4))
    recording = Recording(100.0, NODES, jobs)
    report = replay(recording, Policy.BALANCE, 1.3, 1)
    assert report.static.makespan == pytest.approx(240, abs=1)
    assert report.optimal.makespan == pytest.approx(120, abs=1)
    assert report.outcome.makespan < 135
    assert report.outcome.migrations in (2, 3)  # two share the work out; one may go when the other node falls idle
    assert replay(recording, Policy.STATIC, 1.3, 1).outcome.migrations == 0


@pytest.mark.parametrize(
    ("recording", "said"),
    [
        (Recording(1.0, NODES, ()), "No job computed"),
        (Recording(1.0, NODES, (RecordedJob("j", 9, 0.0, 1.0, 0),)), "not a recording"),
        (Recording(1.0, (*NODES, NODES[0]), (RecordedJob("j", 3, 0.0, 1.0, 0),)), "not a recording"),
        (Recording(1.0, NODES, (RecordedJob("j", 3, 0.0, float("nan"), 0),)), "not a recording"),
        (Recording(1.0, NODES, (RecordedJob("j", 3, -1.0, 1.0, 0),)), "not a recording"),
    ],
)
def test_what_cannot_be_a_recording_is_refused(recording: Recording, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        replay(recording, Policy.BALANCE, 1.3, 1)


def test_a_margin_that_moves_for_ever_is_refused() -> None:
    with pytest.raises(ConfigError):
        replay(Recording(1.0, NODES, (RecordedJob("j", 3, 0.0, 1.0, 0),)), Policy.BALANCE, 0.5, 1)
