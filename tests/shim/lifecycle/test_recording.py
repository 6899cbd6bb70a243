"""An undo log goes on from checkpoint to checkpoint, and from pod to pod."""

import os

import pytest

from omcore.capture.transaction import Transaction
from omcore.shim.lifecycle.recording import ENTRY, Recording
from omcore.shim.undo_log import recorder, records


@pytest.fixture
def recording(rig):
    rig.run()
    rig.job.phase = "frozen"
    return Recording(rig.job, rig.pod.engine, rig.pod.freezer, [])


@pytest.fixture
def trap(rig):
    trap = rig.job.calls.recorder = recorder.Recorder([], [], {})
    yield trap
    if trap.journal:
        trap.journal.close()


def test_a_job_that_cannot_be_trapped_has_no_log(rig, recording, monkeypatch):
    monkeypatch.setattr(recorder, "can_trap", lambda _: False)
    assert rig.call("record", serial=[], within="", room=0)["directory"] == ""
    assert recording.save(Transaction(), moves=True) == {}
    recording.resume({})


@pytest.mark.usefixtures("trap")
def test_each_checkpoint_and_each_move_begins_a_segment(rig, recording, tmp_path):
    (directory,) = {rig.call("record", serial=[], within=str(tmp_path), room=0)["directory"] for _ in range(2)}
    assert os.path.dirname(directory) == str(tmp_path)
    recording.resume(recording.save(Transaction(), moves=True))
    assert records.segments_in(directory) == [(0, 1, 0), (0, 2, 0), (0, 2, 1)]
    assert records.read(directory, (0, 2, 0))[-1].kind == records.LEAVES


@pytest.mark.usefixtures("trap")
def test_a_directory_of_the_same_name_on_another_disk_is_left_alone(recording, tmp_path):
    (tmp_path / "log/0-9-0").mkdir(parents=True)
    recording.resume({ENTRY.key: {"log": [str(tmp_path / "log"), [0, 1, 1], "0-1-0", 0]}})
    assert records.segments_in(str(tmp_path / "log")) == [(0, 9, 0)]
