"""Files on their way into a scratch image and out of it, and the check that follows."""

import errno
import os
import stat
import struct

import pytest

from omcore.capture.temp_files import image, places, safe_files
from omcore.capture.temp_files.file_state import FileState, extents_of
from omcore.capture.temp_files.home_search import TempFile, TempSelection
from omcore.capture.temp_files.safe_files import Maker, Spot
from omcore.host.linux import procfs
from omcore.protocol import frames


@pytest.fixture
def out(keep, images):
    return keep(os.open(images.path / image.FILE, os.O_RDWR | os.O_CREAT))


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "file").write_text("content")
    path.chmod(0o640)
    return path


def entry_of(path):
    return TempFile(str(path), path.lstat())


def packed(path, out):
    assert image.add(entry := entry_of(path), out, {})
    return entry


def test_a_file_that_was_replaced_since_the_survey_is_left_out(file, out):
    entry = entry_of(file)
    file.rename(file.with_name("old"))
    file.write_text("another")
    assert not image.add(entry, out, {})


def test_a_file_that_may_not_be_read_is_left_out(file, out, monkeypatch):
    def denied(path):
        raise PermissionError

    monkeypatch.setattr(image, "open_quietly", denied)
    assert not image.add(entry_of(file), out, {})


def test_a_leased_file_is_read_through_the_jobs_descriptor_or_not_at_all(file, out, keep):
    reading, writing = (keep(os.open(file, flags)) for flags in (os.O_RDONLY, os.O_WRONLY))
    os.read(reading, 2)
    assert image.add(entry_of(file), out, {}, lease=(os.getpid(), reading))
    assert (os.pread(out, 99, 0), os.read(reading, 99)) == (b"content", b"ntent")
    with pytest.raises(OSError, match="break its lease"):
        image.add(entry_of(file), out, {}, lease=(os.getpid(), writing))


def test_what_cannot_be_searched_for_holes_is_not_taken_for_empty(keep):
    with pytest.raises(OSError, match="Illegal seek"):
        list(extents_of(keep(os.pipe())[0], 10))


def test_content_that_the_image_lacks_is_damage_and_leaves_no_file(file, out, tmp_path):
    entry = packed(file, out)
    os.ftruncate(out, 3)
    with Spot(f"{tmp_path}/copy", top=str(tmp_path)) as spot, pytest.raises(ValueError, match="damaged"):
        Maker(out).make(entry, entry.state(), spot, "copy")
    assert not (tmp_path / "copy").exists()


def test_a_list_of_an_unknown_version_is_refused(out):
    os.write(out, (data := frames.pack({"version": 999})) + struct.pack("<Q", len(data)))
    with pytest.raises(ValueError, match="version"):
        image.read(out)


def test_a_path_without_any_past_state_is_damage(out):
    image.write_list(out, [], {"/tmp/file": []})
    with pytest.raises(ValueError, match="damaged"):
        image.read(out)


def changed(state, **values):
    for name, value in values.items():
        setattr(state, name, value)
    return state


@pytest.mark.parametrize(
    "damage", [{"size": "7"}, {"attributes": {"security.capability": b"all"}}, {"attributes": {"user.a": "text"}}]
)
def test_a_state_of_other_types_or_with_privileges_is_damage(file, damage):
    with pytest.raises(ValueError, match="of a file is damaged"):
        FileState.unpack(changed(entry_of(file).state(), **damage).pack())


def test_a_new_owner_is_a_change_only_if_both_are_known(file):
    first, second, unknown = (changed(entry_of(file).state(), uid=uid) for uid in (1, 2, -1))
    assert (first.same(second), first.same(unknown)) == (False, True)


def test_without_a_checksum_the_time_tells_whether_a_file_was_written(file, out):
    state = packed(file, out).state()
    assert state.same_content(changed(state.copy(), content=None))
    assert not state.same_content(changed(state.copy(), content=None, mtime=1))


@pytest.mark.parametrize(
    ("wanted", "said"),
    [
        ({}, ""),
        ({"kind": stat.S_IFIFO}, "it is another kind of file"),
        ({"size": 9}, "it has 7 bytes, not 9"),
        ({"content": "0"}, "its content differs"),
        ({"attributes": {"user.a": b""}}, "the file system did not store its extended attribute user.a"),
        ({"mode": 0o600}, "its mode is 640, not 600"),
        ({"uid": 61240, "gid": 61240}, "it belongs to"),
        ({"mtime": 1}, "its modification time differs"),
    ],
)
def test_a_file_that_reads_back_otherwise_is_described(file, out, tmp_path, wanted, said):
    with Spot(str(file), top=str(tmp_path)) as spot:
        found = safe_files.difference(spot, changed(packed(file, out).state(), **wanted))
    assert found.startswith(said)
    assert bool(found) == bool(said)


@pytest.mark.parametrize(("kind", "inode"), [(stat.S_IFDIR, None), (stat.S_IFREG, 0)])
def test_a_file_that_somebody_has_swapped_is_not_touched(file, kind, inode):
    with safe_files.FileHandle(str(file)) as handle, pytest.raises(OSError, match="just replaced it"):
        handle.insist(kind, inode)


def test_no_way_leads_through_the_directory_of_a_user_who_is_not_trusted(tmp_path, monkeypatch):
    (tmp_path / "theirs").mkdir()
    if os.geteuid():
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    else:
        os.chown(tmp_path / "theirs", 61240, 61240)
    with Spot(f"{tmp_path}/theirs/file", top=str(tmp_path), trusts=lambda path, uid: True) as spot:
        assert spot.info() is None
    with pytest.raises(OSError, match="another user has taken"):
        Spot(f"{tmp_path}/theirs/file", top=str(tmp_path), trusts=lambda path, uid: False)


def test_a_second_name_is_not_linked_to_what_has_replaced_the_first(file, out, tmp_path):
    entry, maker = packed(file, out), Maker(out, str(tmp_path))
    maker.note(entry, str(file), file.stat().st_ino)
    file.rename(tmp_path / "old")
    file.write_text("another")
    with Spot(f"{tmp_path}/second", top=str(tmp_path)) as spot:
        maker.make(entry, entry.state(), spot, "second")
    assert (tmp_path / "second").read_text() == "content"


@pytest.fixture
def save(file, images, monkeypatch):
    """Saves a job whose only scratch file is `file`."""
    monkeypatch.setattr(places, "survey", lambda apart, wanted: [entry_of(file)])
    monkeypatch.setattr(places, "place_of", lambda path: "/tmp")

    def saved(wanted, ended=False):
        places.Scratch([]).save(images.fd, wanted, ended)
        return (images.path / image.FILE).read_bytes().startswith(b"content")

    return saved


def test_too_many_files_refuse_a_move_but_not_the_end_of_a_job(save, monkeypatch):
    monkeypatch.setattr(places, "MOST_ENTRIES", 0)
    assert save(TempSelection(), ended=True)
    with pytest.raises(OSError, match="more than 0 files"):
        save(TempSelection())


def test_a_file_under_another_programs_lease_stays_and_refuses_a_job_that_names_it(save, file):
    wanted, name = TempSelection(), procfs.lock_name(*entry_of(file).inode)
    wanted.look([], locks=lambda: f"1: LEASE ACTIVE WRITE 7 {name} 0 EOF".encode())
    assert not save(wanted)
    wanted.named = {str(file)}
    with pytest.raises(OSError, match="another program's lease"):
        save(wanted)


def test_files_that_cannot_go_home_are_kept_in_the_first_place_with_room(file, out, images, tmp_path, monkeypatch):
    def fill(source, entry, fd):
        if "/full/" in os.readlink(f"/proc/self/fd/{fd}"):
            raise OSError(errno.ENOSPC, "No space left on device")
        image.fill(source, entry, fd)

    image.write_list(out, [changed(packed(file, out), path="/tmp/result")], {})
    monkeypatch.setattr(safe_files, "fill", fill)
    for name in ("full", "roomy"):
        (tmp_path / name).mkdir()
    kept = places.keep(images.fd, [f"{tmp_path}/full", f"{tmp_path}/roomy"])
    assert (tmp_path / "roomy" / os.path.basename(kept) / "tmp/result").read_text() == "content"
    assert os.listdir(tmp_path / "full") == []
