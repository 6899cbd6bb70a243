"""The journals, history, queue and known nodes of every release are read in today's form."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing

import msgspec
import pytest

from omcore.errors import Refused
from omcore.handoff.journal import decode_file, decode_slot, encode_slot
from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import Journal
from omcore.jobs.store import META, HomeStore
from omcore.monitor import events, history
from omcore.protocol.codec import pack, unpack
from omcore.runtime.known_nodes import KNOWN_FILE, load_known
from omcore.scheduling.queue import store
from omcore.types import SAVED_STATUS, replace
from omview.saved_layouts import SavedLayouts
from tests.released.unpack import FIFTH, FIRST, FOURTH, RELEASES, THIRD

FILES_LOST = "its files in /tmp are lost"


def end_in(file):
    return unpack(decode_file(file)[2], Journal).end


def journal_with(state, **changes):
    """The journal of an ended job, with some fields of its end changed."""
    slots = (decode_slot(path.read_bytes()[at:]) for path in state.glob("jobs/*/journal") for at in (0, 4096))
    journal = next(one for slot in slots if slot and (one := msgspec.msgpack.decode(slot[1]))["end"])
    journal["end"] |= changes
    return encode_slot(1, msgspec.msgpack.encode(journal))


@pytest.mark.parametrize("release", RELEASES)
def test_jobs_keep_their_exit_statuses(state_of, release):
    ends = [end for path in state_of(release).glob("jobs/*/journal") if (end := end_in(path.read_bytes()))]
    assert {(end.status, end.cause) for end in ends} >= {(0, ""), (3, "")}


@pytest.mark.parametrize(
    ("status", "text", "meant"),
    [
        (SAVED_STATUS, "saved in /a.omview", ("saved", "", False)),
        (SAVED_STATUS, "suspended for a drain", ("suspended", "for a drain", False)),
        (-15, "ended as birch went down", ("shutdown", "", False)),
        (0, FILES_LOST, ("", "", True)),
        (0, "saved in /a.omview", ("", "", False)),
        (0, "suspended for a drain", ("", "", False)),
    ],
)
def test_the_text_of_an_old_end_gives_its_cause(state_of, status, text, meant):
    end = end_in(journal_with(state_of(THIRD), status=status, text=text))
    assert (end.cause, end.suspended, end.of_files) == meant


def test_the_text_of_an_end_with_a_cause_means_nothing(state_of):
    end = end_in(journal_with(state_of(FIFTH), status=SAVED_STATUS, text=f"suspended by the user; {FILES_LOST}"))
    assert (end.cause, end.suspended, end.of_files) == ("", "", False)


def test_an_old_job_that_exited_with_0_at_a_shutdown_stays_done(state_of):
    ends = [end_in(journal_with(state_of(FIFTH), status=status, cause="shutdown")) for status in (0, 3)]
    assert [outcome_of(EndRecord(end=end)).kind for end in ends] == ["done", "interrupted"]


@pytest.mark.parametrize(("status", "after_s", "kind"), [(0, 1, "done"), (3, 1, "cancelled"), (3, 999, "failed")])
def test_an_old_job_that_was_killed_keeps_its_outcome(state_of, status, after_s, kind):
    homes = HomeStore(state_of(FIFTH))
    job, end = next(
        (one.id, end) for one in homes.load() if (end := homes.journal(one.id).end) and end.status == status
    )
    stored = json.loads((path := homes.root / job / META).read_bytes())
    path.write_text(json.dumps(stored | {"cancelled": [15, stored["ended"] - after_s]}))
    assert outcome_of(homes.meta(job).end_record(end, "ash")).kind == kind


def test_an_old_alert_about_jobs_or_processes_is_private(state_of):
    state, texts = state_of(FIRST), ("jobs cpu>1 -> mark", "processes cpu>1 -> notify", "load>1 -> notify")
    with closing(sqlite3.connect(state / history.FILE)) as db, db:
        db.executemany("insert into event values (1e10 - ?, 'alert', 'ash', ?)", enumerate(texts))
    with closing(history.HistoryFile(state)) as file:
        assert [event.private for event in file.latest(4)] == [True, True, False, False]


def test_an_old_alert_in_the_event_log_is_private_if_it_is_about_jobs(state_of):
    state = state_of(THIRD)
    with closing(sqlite3.connect(state / events.FILE)) as db, db:
        old = msgspec.msgpack.decode(db.execute("select what from line where move = 0").fetchone()[0])
        for at, text in enumerate(("load>1 -> mark", "jobs cpu>1 -> mark")):
            db.execute("insert into line values (9, ?1, ?1, 0, ?2)", (at, pack(old | {"kind": "alert", "text": text})))
    with closing(events.EventFile(state)) as file:
        assert [event.private for event in file.between(0, 1)] == [True, False]


def test_only_a_name_that_commands_cannot_use_is_changed(state_of):
    path = state_of(FIRST) / KNOWN_FILE
    node = json.loads(path.read_text())[0]
    path.write_text(json.dumps([node | {"name": name, "number": 7} for name in ("ash", "node 7", "my ash")]))
    assert [one.name for one in load_known(path.parent)] == ["ash", "node 7", "my-ash"]


@pytest.mark.parametrize("release", RELEASES)
def test_the_app_keeps_its_saved_view_and_theme(state_of, release):
    memory = SavedLayouts.read(state_of(release) / "face.json")
    assert memory.theme
    assert "job" in memory.views["my jobs"].state.values()


@pytest.fixture(params=(THIRD, FOURTH, FIFTH))  # those with lists, whose notes had no subject
def queue(request, state_of):
    """The queue of a release, in which the second task of its list has lost its files."""
    state = state_of(request.param)
    with closing(sqlite3.connect(state / store.FILE)) as db, db:
        db.execute("update tasks set note = ? where number = 2", (FILES_LOST,))
    with closing(store.QueueStore(state)) as opened:
        yield opened


async def tasks_of(queue):
    ((settings, _),) = await queue.load()
    return settings.id, await queue.tasks(settings.id, 0, None)


async def test_old_tasks_keep_their_results_and_learn_what_their_notes_are_about(queue):
    _, tasks = await tasks_of(queue)
    assert [(task.status, task.note_about) for task in tasks] == [(0, ""), (4, "files"), (0, "")]


async def test_the_subject_of_a_new_note_is_stored_whatever_its_words(queue):
    entry, (first, second, _) = await tasks_of(queue)
    await queue.finish(entry, replace(first, note="gone", note_about="files"), False, ())
    await queue.finish(entry, replace(second, note_about=""), False, ())
    queue.close()
    with closing(store.QueueStore(queue.path.parent)) as again:
        assert [task.note_about for task in (await tasks_of(again))[1]] == ["files", "", ""]


async def test_a_queue_that_cannot_be_written_is_read_and_is_upgraded_later(queue, monkeypatch):
    def without_writes(*args, connect=sqlite3.connect, **options):
        (db := connect(*args, **options)).execute("pragma locking_mode = exclusive")
        db.execute("pragma query_only = on")
        return db

    monkeypatch.setattr(sqlite3, "connect", without_writes)
    entry, tasks = await tasks_of(queue)
    assert [(task.status, task.note_about) for task in tasks] == [(0, ""), (4, ""), (0, "")]
    with pytest.raises(Refused):
        await queue.finish(entry, tasks[0], False, ())
    queue.connection().execute("pragma query_only = off")
    await queue.finish(entry, tasks[0], False, ())
    assert (await tasks_of(queue))[1][1].note_about == "files"
