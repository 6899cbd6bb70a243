"""Saved copies on real files: what a store keeps, and where it is put."""

from __future__ import annotations

import hashlib
import os
import stat
from pathlib import Path

import pytest

from omcore.errors import Refused, TransportError
from omcore.files.copy_store import FileStore, in_place
from omcore.files.home_mount import mount_checks
from omcore.files.missing import has_all
from omcore.files.placement import MAX_ENTRIES, place
from omcore.host.criu import Criu
from omcore.preflight.needs import NeededFile, Needs
from omcore.types import ShippedFile, replace

pytestmark = pytest.mark.io


def shipped(path: str | Path, content: bytes, mode: int = 0o644) -> ShippedFile:
    digest = hashlib.blake2b(content, digest_size=28, person=b"omview-file").hexdigest()
    return ShippedFile(str(path), len(content), mode, digest)


# ---- the store


@pytest.fixture
def store(tmp_path: Path) -> FileStore:
    return FileStore(tmp_path / "store", 1000)


def arrive(store: FileStore, *files: tuple[ShippedFile, bytes]) -> None:
    """As a stream would leave them."""
    store.make_room([file for file, _ in files], ())
    directory = store.coming()
    for file, content in files:
        (directory / file.name).write_bytes(content)
        (directory / file.name).chmod(0o600)
    store.take(directory, [file for file, _ in files])


def test_what_came_once_need_not_come_again(store: FileStore) -> None:
    one, two = shipped("/a", b"one", 0o755), shipped("/b", b"two")
    assert store.lacking([one, two]) == (one, two)
    arrive(store, (one, b"one"), (two, b"two"))
    assert store.lacking([one, two]) == ()
    assert store.path(one).read_bytes() == b"one"
    assert stat.S_IMODE(store.path(one).stat().st_mode) == 0o755
    assert stat.S_IMODE(store.directory.stat().st_mode) == 0o700
    assert [path.name for path in store.directory.iterdir() if path.is_dir()] == []


@pytest.mark.parametrize("content", [b"onf", b"ones", b""])
def test_another_content_than_announced_is_not_kept_nor_anything_beside_it(store: FileStore, content: bytes) -> None:
    one, two = shipped("/a", b"one"), shipped("/b", b"two")
    with pytest.raises(TransportError, match="was announced"):
        arrive(store, (two, b"two"), (one, content))
    assert list(store.directory.iterdir()) == []


def test_what_was_damaged_comes_again(store: FileStore) -> None:
    one = shipped("/a", b"one")
    arrive(store, (one, b"one"))
    store.path(one).write_bytes(b"ond")
    assert store.holds(one)  # by name and size
    assert store.lacking([one]) == (one,)
    assert not store.path(one).exists()


def test_a_link_in_the_store_is_no_content(store: FileStore, tmp_path: Path) -> None:
    one = shipped("/a", b"one")
    store.make_room([one], ())
    (tmp_path / "elsewhere").write_bytes(b"one")
    store.path(one).symlink_to(tmp_path / "elsewhere")
    assert store.lacking([one]) == (one,)
    arrive(store, (one, b"one"))
    assert not store.path(one).is_symlink()


def test_a_link_among_what_arrived_is_refused(store: FileStore, tmp_path: Path) -> None:
    one = shipped("/a", b"one")
    store.make_room([one], ())
    (tmp_path / "elsewhere").write_bytes(b"one")
    directory = store.coming()
    (directory / one.name).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(TransportError):
        store.take(directory, [one])
    assert (tmp_path / "elsewhere").exists()


def test_the_store_is_bounded_and_forgets_what_was_used_longest_ago(store: FileStore) -> None:
    contents = [bytes([n]) * 400 for n in range(4)]
    files = [shipped(f"/{n}", content) for n, content in enumerate(contents)]
    for n in (0, 1):
        arrive(store, (files[n], contents[n]))
        os.utime(store.path(files[n]), (n, n))
    store.lacking([files[0]])  # used now
    arrive(store, (files[2], contents[2]))
    assert [store.holds(file) for file in files] == [True, False, True, False]
    with pytest.raises(Refused) as full:
        store.make_room([files[3]], keep={files[0].name, files[2].name})
    assert store.holds(files[0])
    with pytest.raises(Refused) as much:
        store.make_room([replace(files[3], size=1001)], ())
    assert "keep_files_bytes" in full.value.hint
    assert "keep_files_bytes" in much.value.hint


def test_a_starting_engine_sweeps_what_was_on_its_way(store: FileStore) -> None:
    one = shipped("/a", b"one")
    arrive(store, (one, b"one"))
    (store.coming() / one.name).write_bytes(b"o")
    store.sweep()
    assert [path.name for path in store.directory.iterdir()] == [one.name]


# ---- places


def test_a_namesake_is_mounted_over_and_a_missing_one_needs_a_cover(tmp_path: Path) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/here").write_bytes(b"other")
    (tmp_path / "alias").symlink_to("lib")
    here, gone = shipped(tmp_path / "alias/here", b"1"), shipped(tmp_path / "lib/deep/er/gone", b"2")
    found = place([here], (), ())
    assert found.covers == ()
    assert found.binds == ((here.name, f"{tmp_path}/lib/here"),)
    found = place([here, gone], ("/",), ())
    assert found.covers == (f"{tmp_path}/lib",)
    assert (gone.name, f"{tmp_path}/lib/deep/er/gone") in found.binds


def test_a_link_in_its_place_is_hidden_and_not_followed(tmp_path: Path) -> None:
    (tmp_path / "lib.so").symlink_to("/etc/passwd")
    found = place([shipped(tmp_path / "lib.so", b"1")], (), ())
    assert found.covers == (str(tmp_path),)
    assert found.binds[0][1] == f"{tmp_path}/lib.so"


@pytest.mark.parametrize("path", ["/proc/x", "/sys/x", "/dev/x", "/run/x", "/dev/shm/x", "/tmp/gone", "/no-such/x"])
def test_places_that_are_no_place(path: str) -> None:
    with pytest.raises(Refused):
        place([shipped(path, b"1")], (), ())


def test_engine_directories_cwds_and_directories_in_the_way(tmp_path: Path) -> None:
    (tmp_path / "keys").mkdir()
    (tmp_path / "link").symlink_to("keys")
    for path in ("keys/node.key", "link/node.key"):
        with pytest.raises(Refused):
            place([shipped(tmp_path / path, b"1")], (), (str(tmp_path / "keys"),))
    for working in ("", "keys", "keys/.."):
        with pytest.raises(Refused, match="make no files"):
            place([shipped(tmp_path / "gone", b"1")], (str(tmp_path / working),), ())
    with pytest.raises(Refused, match="not a regular file"):
        place([shipped(tmp_path / "keys", b"1")], (), ())


def test_a_directory_with_too_many_entries(tmp_path: Path) -> None:
    for number in range(MAX_ENTRIES + 1):
        (tmp_path / str(number)).symlink_to("x")
    with pytest.raises(Refused, match=str(MAX_ENTRIES)):
        place([shipped(tmp_path / "gone", b"1")], (), ())


# ---- what is lacking


def needs(*files: NeededFile) -> Needs:
    return Needs("x", os.uname().machine, 0, 0, "root", 0, (), files, ())


def test_what_is_read_must_be_equal_and_what_is_written_the_same_file(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"here!")
    info = path.stat()
    same = NeededFile(str(path), 5, info.st_mode, mtime_ns=info.st_mtime_ns)
    written = NeededFile(str(path), -1, info.st_mode, "", info.st_ino, info.st_mtime_ns)
    assert has_all(needs(same, written))
    for other in (
        replace(same, size=6),
        replace(same, mode=stat.S_IFREG | 0o600),
        replace(same, mtime_ns=1),
        replace(written, inode=info.st_ino + 1),
        replace(written, mtime_ns=info.st_mtime_ns + 1),
        replace(written, path=f"{path}-gone"),
        NeededFile(f"{path}-gone", -1, stat.S_IFDIR | 0o755),
    ):
        assert not has_all(needs(other))


def test_what_a_node_needs_to_mount_a_home_s_files() -> None:
    ours = Criu(("/x/criu/root/usr/lib/ld.so", "--library-path", "/x", "/x/criu/root/usr/sbin/criu"), (4, 2))
    assert {check.code for check in mount_checks(ours)} <= {"fuse_missing"}
    assert "criu_system" in {check.code for check in mount_checks(Criu(("/usr/sbin/criu",), (4, 2)))}


def test_in_place_is_by_content_and_mode(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"here")
    path.chmod(0o644)
    assert in_place(shipped(path, b"here"))
    assert not in_place(shipped(path, b"hers"))
    assert not in_place(shipped(path, b"here", 0o600))
    (tmp_path / "link").symlink_to(path)
    assert not in_place(shipped(tmp_path / "link", b"here"))
