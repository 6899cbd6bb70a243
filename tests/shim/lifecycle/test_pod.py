"""Which calls a pod takes in which state."""

import errno
import os

import pytest

from omcore.capture.temp_files.home_search import DEPUTY
from omcore.protocol import frames
from omcore.shim.answers import TaskResult
from omcore.shim.lifecycle import series
from tests.shim.kit import hold, stop
from tests.shim.pod_kit import run_spec


@pytest.mark.parametrize("op", ["dump", "resume", "undo", "pause", "dance"])
def test_a_call_is_refused_outside_its_phase(rig, op):
    assert rig.refusal(op) == f"cannot {op}: the pod is empty"


def test_a_failed_start_leaves_the_pod_empty(rig):
    reply = rig.call("start", run=run_spec("no-such-program"))
    assert (reply["ok"], reply["errno"], reply["step"]) == (False, errno.ENOENT, "exec")
    assert rig.job.phase == "empty"


def test_a_job_that_is_no_series_takes_no_further_task(rig):
    assert rig.call("start", run=run_spec("sh", "-c", "exit 3"))["ok"]
    rig.reap_until(lambda: rig.job.phase == "ended")
    assert rig.job.status == 3
    assert rig.pod.series.advance() is None
    assert (
        rig.refusal("next", after=0, task=1, command=["true"], programs=[], variables=[], outputs=[])
        == "it takes no further task"
    )


@pytest.fixture
def first_task(rig, clock, monkeypatch):
    """Runs the first task of a series to its end."""
    clock.give_to(series)
    monkeypatch.setattr(rig.pod.series, "_private", [])  # other programs use the test's disk too
    assert rig.pod.series.advance() is None
    assert rig.call("start", run=run_spec("echo", "one", task=1, batch=True))["ok"]
    rig.reap_until(lambda: rig.job.phase == "ended")
    rig.job.relay.drain()


@pytest.mark.usefixtures("first_task")
def test_a_task_that_leaves_nothing_is_reported_once_and_followed(rig):
    assert rig.pod.series.advance() == TaskResult(task=1, status=0, use=rig.pod.job.use.report(), out=b"one\n", err=b"")
    assert rig.pod.series.advance() is None
    assert rig.call("next", after=1, task=2, command=["true"], programs=[], variables=[], outputs=[]) is None
    rig.pod.engine.release(has_exited=True)
    reply = rig.reply()
    assert (reply["ok"], reply["state"]) == (True, None)


@pytest.mark.usefixtures("first_task")
def test_the_engine_hears_of_a_further_task_after_a_moment_at_the_latest(rig, clock):
    assert rig.pod.series.advance()
    rig.call("next", after=1, task=2, command=["cat", "/dev/zero"], programs=[], variables=[], outputs=[])
    assert rig.pod.series.is_silent
    assert rig.pod.series.left_ms() < 100
    clock.sleep(0.1)
    assert rig.pod.series.advance() is None
    assert (rig.pod.series.is_silent, rig.pod.series.is_open) == (False, True)
    assert rig.pod.series.left_ms() > 1000
    rig.pod.engine.release()
    assert rig.reply()["state"]["root"] == rig.job.root


@pytest.mark.usefixtures("first_task")
def test_a_task_that_leaves_something_ends_the_series(rig):
    rig.space.system_v = (1, 0, 0)
    assert rig.pod.series.advance() is None
    assert (
        rig.refusal("next", after=1, task=2, command=["true"], programs=[], variables=[], outputs=[])
        == "it takes no further task"
    )


def test_a_job_is_not_paused_while_others_wait_for_it(rig):
    rig.run()
    rig.job.last_status = 0
    assert rig.refusal("pause", seconds=60) == "others wait for it"
    rig.job.last_status = None
    assert rig.call("pause", seconds=60)["state"]["paused"]


@pytest.mark.parametrize(("op", "ends_it"), [("memory", False), ("dump", True)])
def test_only_a_call_that_needs_the_job_ends_its_pause(rig, op, ends_it):
    rig.pod.pause.request(60)
    assert rig.pod.pause.defer(frames.K_CALL, frames.pack({"op": op, "id": 1})) == ends_it
    assert (rig.pod.pause.left_ms() == 0) == ends_it


def test_the_states_of_deputies(rig):
    rig.run()
    running, stopped = (rig.space.named(os.path.basename(DEPUTY)).pid for _ in range(2))
    stop(stopped)
    states = rig.call("deputies", pids=[running, stopped, rig.job.root], wake=[])["states"]
    assert states == f"S{frames.STOPPED_LIKE_PART}X"


def test_a_part_that_its_sender_holds_is_not_taken_for_gone(rig):
    root = hold(rig.run().pid)
    rig.pod.parts.senders = frozenset({1})
    assert rig.call("deputies", pids=[root], wake=[])["states"] == "t"


def test_only_a_worker_has_calls_to_forward(rig):
    rig.run()
    assert rig.refusal("calls") == "it is not a worker"
