"""The images in the checkpoints of every release are read in today's form."""

from __future__ import annotations

import os
import stat
import sys

import pytest

from omcore.capture import criu_images, saved_streams
from omcore.capture.compare import fingerprint
from omcore.capture.saved_facts import SavedFacts
from omcore.capture.state import CarriedState
from omcore.capture.stored import RelayEntry
from omcore.capture.temp_files import image
from omcore.capture.temp_files.file_state import UNKNOWN, checksum
from omcore.checkpoints.recovery import archive, store
from omcore.migrations import relay
from omcore.protocol import frames
from tests.released.unpack import FIFTH, LATEST, RELEASES, SECOND, THIRD

WITH_CHECKPOINTS = RELEASES[1:]


@pytest.fixture
def images(request, state_of, tmp_path):
    """The directory of a release's checkpoint, unpacked as for a restart."""
    kept = store.Store(state_of(request.param))
    kept.load()
    (manifest,) = (entry.manifest for entries in kept.entries.values() for entry in entries.values())
    (place := tmp_path / "images").mkdir()
    (packed,) = store.open_archives(kept.place(manifest.job, manifest.serial), manifest)
    assert archive.read(archive.Unpacking(str(place), manifest), packed) == ""
    os.close(packed)
    yield (directory := os.open(place, os.O_RDONLY))
    os.close(directory)


def of(*releases):
    return pytest.mark.parametrize("images", releases, indirect=True)


def stored(images):
    return frames.unpack(criu_images.read(images, criu_images.RELAY))


@of(*WITH_CHECKPOINTS)
def test_an_upgrade_keeps_what_was_stored_and_changes_nothing_the_second_time(images):
    old, new = stored(images), criu_images.read_relay(images)
    assert old["waits"]
    assert [name for name in old.keys() - {"sleeps", "reports"} if new[name] != old[name]] == []
    criu_images.write_relay(images, new)
    assert criu_images.read_relay(images) == new


@of(*WITH_CHECKPOINTS)
def test_each_entry_of_a_release_has_its_declared_type_and_is_written_with_the_same_bytes(images):
    owners = [module for name, module in sys.modules.items() if name.startswith("omcore.capture.")]
    owners += CarriedState()._kinds
    entries = [one for owner in owners for one in vars(owner).values() if isinstance(one, RelayEntry)]
    old, again = stored(images), {}
    upgraded = criu_images.read_relay(images)
    for entry in entries:
        entry.write(again, entry.read(upgraded))
    same = {name for name in old.keys() & again.keys() if old[name] == upgraded[name]}
    assert {"waits", "timers", saved_streams.ENTRY.key} <= same
    assert {name: frames.pack(again[name]) for name in same} == {name: frames.pack(old[name]) for name in same}


@of(*WITH_CHECKPOINTS)
def test_the_facts_of_a_checkpoint_are_those_of_a_job_that_was_saved_in_its_pod(images):
    facts = SavedFacts.of(criu_images.read_relay(images))
    assert facts.last > 1
    assert not any((facts.outsider, facts.streamed, facts.family))


@pytest.mark.parametrize(
    ("images", "unknown"),
    [(SECOND, ["robust_lists", "widest"]), (THIRD, ["widest"]), (FIFTH, []), (LATEST, [])],
    indirect=["images"],
)
def test_what_a_release_did_not_record_is_unknown_and_not_empty(images, unknown):
    state = criu_images.read_relay(images)
    assert [name for name in ("robust_lists", "widest") if state[name] is None] == unknown


@of(SECOND)
def test_a_checkpoint_from_before_fingerprints_needs_none(images):
    assert fingerprint.read(images) is None


@of(SECOND)
def test_the_same_images_are_refused_if_they_come_from_a_move(images):
    criu_images.write_relay(images, {name: one for name, one in stored(images).items() if name != "has_fingerprint"})
    with pytest.raises(ValueError, match="cannot be compared"):
        fingerprint.read(images)


@of(*WITH_CHECKPOINTS[1:])
def test_a_later_checkpoint_is_refused_without_its_fingerprint(images):
    assert fingerprint.read(images).processes
    os.unlink(fingerprint.FILE, dir_fd=images)
    with pytest.raises(ValueError, match="cannot be compared"):
        fingerprint.read(images)


def test_a_sleep_gets_back_the_deadline_that_was_kept_apart():
    old = {"waits": [[7, 0, 35, 1, 1, 0, 0], [8, 50, 7, 0, 0, 0, 0]], "sleeps": [[7, 99]]}
    assert [row[:2] for row in relay.upgrade(old)["waits"]] == [[7, 99], [8, 50]]


def test_only_a_connection_without_a_row_of_shutdowns_gets_one():
    near, far = [2, 3], [2, 4]
    old = {"loopback": [[near], [near, far], [near, far, [2, 0]]]}
    assert relay.upgrade(old)["loopback"] == [[near], [near, far, [0, 0]], [near, far, [2, 0]]]


@pytest.mark.parametrize("damaged", [{"waits": [[1]]}, {"sleeps": 3}, {"loopback": [1]}, {"reports": []}])
def test_a_damaged_entry_is_refused(damaged):
    with pytest.raises(ValueError, match="damaged"):
        relay.upgrade(damaged)


@pytest.mark.parametrize(
    ("images", "locks"),
    [(release, [] if release == LATEST else ["/run/lock"]) for release in WITH_CHECKPOINTS],
    indirect=["images"],
)
def test_the_temporary_files_of_a_checkpoint_are_listed(images, locks):
    with open(image.FILE, "rb", opener=lambda name, flags: os.open(name, flags, dir_fd=images)) as file:
        entries, history, earlier = image.read_with_earlier(file.fileno())
    assert ([entry.path for entry in entries], history, earlier) == ([*locks, "/run/user", "/run/user/0"], {}, {})


@pytest.mark.parametrize("used", [False, True])
def test_a_past_state_without_a_checksum_gets_one_if_the_file_is_surely_unchanged(used, tmp_path):
    entry = [0, [[0, 4]], 0, "", stat.S_IFREG | 0o640, 5, "/tmp/a", 4, "", 0, used]
    known = {"/tmp/a": [[], [stat.S_IFREG, 4, 1], [stat.S_IFREG, 4, 5]]}
    names = frames.pack({"version": 1, "entries": [entry], "known": known})
    (tmp_path / image.FILE).write_bytes(b"data" + names + len(names).to_bytes(8, "little"))
    with open(tmp_path / image.FILE, "rb") as file:
        (found,), history = image.read(file.fileno())
    absent, changed, same = history["/tmp/a"]
    assert found.checksum == checksum(4, [[(0, b"data")]])
    assert (absent, changed.content, changed.mode) == (None, None, UNKNOWN)
    assert same.content == (None if used else found.checksum)
