"""The sealed backup of a cluster key, and the renewal of a node's own key."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.common.paths import Paths
from omcore.errors import NotTrusted, UsageError
from omcore.handoff.records import first_journal, first_record
from omcore.jobs.rename_node import rename_node
from omcore.jobs.store import JOURNAL, HomeStore, JournalFile, Meta, RecordStore, new_job_id
from omcore.keys import backup, own_key
from omcore.keys.backup import Backup, check_pair, seal, unseal
from omcore.keys.keys import ClusterKey, generate_cluster_key, generate_node_key
from omcore.keys.node_directory import open_state

NOW = 1_800_000_000.0
WORDS = "correct horse"


@pytest.fixture(autouse=True)
def cheap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "_COST", (4, 8, 1))


def test_only_the_passphrase_opens_a_backup() -> None:
    held = Backup(b"c" * 16, generate_cluster_key())
    data = seal(held, WORDS)
    assert unseal(data, WORDS) == held
    assert held.key.secret not in data
    assert held.key.public not in data
    assert seal(held, WORDS) != data
    with pytest.raises(NotTrusted, match="wrong"):
        unseal(data, WORDS + "!")
    with pytest.raises(UsageError, match="at least 8"):
        seal(held, "seven77")
    assert "secret" not in repr(held)


def test_an_altered_backup_is_refused_wherever_it_was_altered() -> None:
    data = seal(Backup(b"c" * 16, generate_cluster_key()), WORDS)
    for at in range(len(data)):
        bad = bytearray(data)
        bad[at] ^= 1
        with pytest.raises((NotTrusted, UsageError)):
            unseal(bytes(bad), WORDS)


@given(st.binary(max_size=200))
def test_rubbish_is_no_backup(data: bytes) -> None:
    with pytest.raises(UsageError):
        unseal(data, WORDS)


def test_the_real_cost_is_what_the_document_says() -> None:
    import inspect

    assert "_COST = (17, 8, 1)" in inspect.getsource(backup)


def test_halves_that_do_not_belong_together_are_refused() -> None:
    one, other = generate_cluster_key(), generate_cluster_key()
    for key in (ClusterKey(one.public, other.secret), ClusterKey(one.public, b"")):
        with pytest.raises(NotTrusted):
            check_pair(key)


# -- another node key


def test_a_renewal_counts_only_once_it_is_committed(tmp_path: Path) -> None:
    home = tmp_path / "s"
    state = open_state(home, NOW)
    new = own_key.prepare(home)
    assert own_key.prepare(home) == new
    assert own_key.pending(home) is None
    own_key.drop(home)
    assert own_key.pending(home) is None
    assert open_state(home, NOW).me == state.me
    own_key.drop(tmp_path / "nothing")


def test_who_has_left_keeps_nothing_of_the_cluster(tmp_path: Path) -> None:
    home = tmp_path / "s"
    old = open_state(home, NOW)
    new = own_key.prepare(home)
    own_key.commit(home)
    assert own_key.pending(home) == (old.me, new.id)
    own_key.finish(home)
    assert own_key.pending(home) is None
    state = open_state(home, NOW)
    assert state.me == new.id
    assert state.roster.cluster != old.roster.cluster
    assert all(old.key.secret not in path.read_bytes() for path in home.rglob("*") if path.is_file())


@pytest.mark.parametrize("lost", ["roster", "cluster.key", "roster.ok"])
def test_a_renewal_that_a_crash_interrupted_is_finished(tmp_path: Path, lost: str) -> None:
    home = tmp_path / "s"
    open_state(home, NOW)
    new = own_key.prepare(home)
    own_key.commit(home)
    (home / lost).unlink()
    own_key.finish(home)
    assert open_state(home, NOW).me == new.id


@pytest.mark.parametrize("saved", [True, False])
def test_a_rotation_that_a_crash_interrupted_is_finished_where_the_roster_has_the_key(
    tmp_path: Path, saved: bool
) -> None:
    home = tmp_path / "s"
    state = open_state(home, NOW)
    key = state.cluster_key()
    assert key is not None
    own_key.take_signed(home)
    new = own_key.ask(home)
    assert own_key.asked_for(home) == new
    state.roster.rekey(key, state.me, new.id, NOW)
    if saved:
        state.roster.save(home)
    own_key.take_signed(home)
    again = open_state(home, NOW)
    assert (again.me, again.roster.cluster, again.cluster_key()) == (state.me, state.roster.cluster, key)
    assert again.key == (new if saved else state.key)
    assert own_key.asked_for(home) == (None if saved else new)


def test_a_leave_takes_no_key_that_somebody_may_have_signed_for(tmp_path: Path) -> None:
    home = tmp_path / "s"
    open_state(home, NOW)
    own_key.prepare(home)
    assert own_key.asked_for(home) is None


def test_who_has_another_name_in_a_new_cluster_has_its_papers_rewritten(tmp_path: Path) -> None:
    home = tmp_path / "s"
    state = open_state(home, NOW)
    assert own_key.renamed(home) is None
    old = generate_node_key().id
    own_key.note_name(home, old)
    assert own_key.renamed(home) == (old, state.me)
    own_key.drop_name(home)
    assert own_key.renamed(home) is None


def test_the_papers_of_jobs_name_the_new_key(tmp_path: Path) -> None:
    old, new, other = (generate_node_key().id for _ in range(3))
    places = Paths(tmp_path / "s", tmp_path / "r", tmp_path / "c", tmp_path / "d", tmp_path / "i")
    for path in (places.state, places.runtime, places.images):
        path.mkdir()
    store = HomeStore(places.state)
    jobs = {owner: new_job_id() for owner in (old, other)}
    for owner, job in jobs.items():
        store.save(Meta(job, "x", ("x",), "ana", 1, "/", 0.0, ()))
        file = JournalFile(store.directory(job) / JOURNAL)
        file.write(first_journal(job, owner, bytes(16)))
        file.sync()
        file.close()
    for _ in range(2):
        rename_node(places, old, new)
    owners = []
    for job in jobs.values():
        file = JournalFile(store.directory(job) / JOURNAL)
        assert file.journal is not None
        owners.append(file.journal.owner)
        file.close()
    assert owners == [new, other]


@pytest.mark.parametrize("kind", ["tmpfs", "ext4"])
def test_records_are_renamed_wherever_they_are_kept(tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.common.paths.filesystem", lambda *_: kind)
    old, new = (generate_node_key().id for _ in range(2))
    places = Paths(*(tmp_path / name for name in "srcdi"))
    for path in (places.state, places.runtime, places.images):
        path.mkdir()
    records = RecordStore(places.runtime if kind == "tmpfs" else places.images, places.images)
    records.write(first_record(new_job_id(), old, bytes(16)))
    rename_node(places, old, new)
    assert [record.authority for record in records.load()] == [new]
