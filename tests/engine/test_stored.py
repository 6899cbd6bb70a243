"""Stored files that are damaged, newer or copied: the engine says so, and destroys nothing."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from omcore.common import stored
from omcore.errors import ConfigError, OmError, UsageError
from omcore.monitor.history import FILE, Figures, HistoryFile
from omcore.types import JobId, JobState, replace
from omview.saved_layouts import SavedLayouts, View
from tests.support.engines.kit import Engine, attached, ended, meet, spec
from tests.support.waiting import until

pytestmark = pytest.mark.io


async def finished(engine: Engine, batch: bool = False) -> JobId:
    stream = engine.client.run(replace(spec("true"), batch=batch))
    job = await attached(stream)
    assert await ended(stream) == 0
    return job


async def test_files_are_put_aside_and_named_until_they_are_deleted(ash: Engine) -> None:
    await ash.close()
    for name, data in (("settings.json", b'{"format": 2, "block": true}'), ("invites", b"OMVINVI1cut")):
        (ash.places.state / name).touch(0o600)
        (ash.places.state / name).write_bytes(data)
    await ash.reopen()
    said = " ".join((await ash.until(lambda view: "invites is damaged" in str(view.warnings))).warnings)
    (kept,) = ash.places.state.glob("settings.json.*.newer")
    assert "settings.json was written by a newer omview" in said
    assert b"block" in kept.read_bytes()
    kept.unlink()
    await ash.until(lambda view: "settings.json" not in str(view.warnings))


async def test_a_job_whose_record_cannot_be_read_is_listed(ash: Engine) -> None:
    cut, newer = await finished(ash), await finished(ash)
    await ash.close()
    jobs = ash.places.state / "jobs"
    (jobs / cut / "job.json").write_text("{")
    (jobs / newer / "journal").write_bytes(b"omJ2" + (jobs / newer / "journal").read_bytes()[4:])
    await ash.reopen()
    notes = {job.id: job.note for job in (await ash.client.snapshot()).jobs if job.state is JobState.LOST}
    assert "job.json is damaged" in notes[cut]
    assert "journal was written by a newer omview" in notes[newer]
    with pytest.raises(UsageError, match="unreadable"):
        await ash.client.lock(cut, True)
    shutil.rmtree(jobs / cut)
    assert [job.id for job in (await ash.client.snapshot()).jobs] == [newer]


async def test_a_batch_does_not_push_other_output_out(ash: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.engine.node.job_manager.KEEP_ENDED", 1)
    jobs = [await finished(ash, batch) for batch in (False, True, True)]
    await ash.again()
    assert set(ash.node.jobs.homes) == {jobs[0], jobs[2]}
    ash.config = replace(ash.config, keep_log_hours=1e-9)
    await ash.again()
    assert not ash.node.jobs.homes


@pytest.mark.parametrize(
    ("change", "aside"),
    [
        ("alter table minute add column more", ""),
        ("alter table minute rename column nodes to other", "is damaged"),
        ("pragma user_version = 2", "newer omview"),
    ],
)
def test_history_goes_on_after_another_version(tmp_path: Path, change: str, aside: str) -> None:
    with closing(HistoryFile(tmp_path)) as past:
        past.write(60, [Figures(1, 1.0)], [])
    with closing(sqlite3.connect(tmp_path / FILE)) as db:
        db.executescript(change)
    with closing(HistoryFile(tmp_path)) as past:
        for at in (120, 180):
            past.write(at, [Figures(1, 1.0)], [])
        assert [at for at, _ in past.minutes(0, 999)] == ([180] if aside else [60, 120, 180])
    assert aside in "".join(stored.warnings(tmp_path))


def test_two_apps_keep_each_others_views(tmp_path: Path) -> None:
    path, view = tmp_path / "face.json", View("cluster", {})
    path.write_text("{")
    SavedLayouts(path, views={"old": view}).save()
    one, two = SavedLayouts.read(path), SavedLayouts.read(path)
    one.views, two.views["two"] = {"one": view}, view
    one.save()
    two.save()
    assert set(SavedLayouts.read(path).views) == {"one", "two"}
    assert "face.json is damaged" in stored.warnings(tmp_path)[0]


async def test_a_lock_that_cannot_be_written_does_not_hold(ash: Engine) -> None:
    job = (await ash.client.start(spec("sleep", "100", detach=True))).job
    (ash.places.state / "jobs" / job / "job.json.new").symlink_to("/dev/full")
    with pytest.raises(UsageError, match="No space left"):
        await ash.client.lock(job, True)
    assert not (await ash.client.snapshot()).jobs[0].locked


async def test_a_program_that_is_not_there_was_not_killed(ash: Engine) -> None:
    with pytest.raises(OmError, match="not found"):
        await ash.client.start(spec("no-such-program", detach=True))
    assert "SIGKILL" not in str((await ash.client.snapshot()).events)


async def test_a_clone_is_told_that_it_is_one(root: Path, ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    shutil.copytree(birch.places.state, root / "clone/state")
    with pytest.raises(ConfigError, match="a copy of the node that runs at 127.0.0.2"):
        await Engine.start(root, "clone", "127.0.0.3")


async def test_a_second_host_with_the_same_home_and_machine_id_is_told_so(
    ash: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "another")
    with pytest.raises(ConfigError, match="same /etc/machine-id"):
        await Engine.of(ash.places, ash.config)


async def test_a_forgotten_node_is_not_told_that_the_keyholder_is_down(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    await birch.close()
    await ash.client.forget_node("birch")
    await birch.reopen()
    await until(lambda: birch.node.signers.refusing.get(ash.node.me))
    with pytest.raises(OmError, match="probably removed"):
        await birch.client.leave()
