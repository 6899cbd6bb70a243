"""The names under which CRIU is to restore deleted files, files without a name, and files in /proc."""

import os
import stat

import pytest

from omcore.capture.kinds.descriptors import deleted_files, nfs_links, proc_files, unix_connections, unnamed_files
from tests.support.capturekit import GHOST, LINKED, encode, encoded, regular, remap

PIPE = {1: 2, 2: 9, 18: {1: 9}}
DIRECTORY = stat.S_IFDIR | 0o755
PROGRAM = stat.S_IFREG | 0o755


def prepared(images, path, mode=0o100644):
    """Return the name that a deleted file gets, and the directories that CRIU will leave behind."""
    others = PIPE, regular(2, path, mode=mode)
    images.put("files.img", regular(1, path, mode=mode), *others)
    images.put("remap-fpath.img", remap(1, 5, GHOST))
    parents = deleted_files.prepare(images.fd)
    assert images.get("files.img")[1:] == encoded(*others)
    return images.paths()[1], parents


@pytest.mark.parametrize(("name", "mode"), [("a", PROGRAM), ("gone/a", PROGRAM), ("build", DIRECTORY)])
def test_a_deleted_program_or_directory_keeps_a_name_that_can_be_made_again(images, tmp_path, name, mode):
    assert prepared(images, tmp_path / name, mode)[0] == str(tmp_path / name)


@pytest.mark.parametrize("name", ["a", "gone/a"])
def test_the_name_of_a_deleted_file_never_comes_back(images, tmp_path, name):
    assert prepared(images, tmp_path / name)[0].startswith(f"{tmp_path}/.deleted-")


@pytest.mark.parametrize(("name", "made"), [("#7", "#7"), ("gone/#7", "#7"), ("/", "#0"), ("gone//", "#0")])
def test_a_file_without_a_name_is_made_again_in_a_directory_that_exists(images, tmp_path, name, made):
    assert prepared(images, f"{tmp_path}/{name}")[0] == str(tmp_path / made)


@pytest.mark.parametrize("is_foreign", [False, True])
def test_the_link_that_a_failed_restore_leaves_is_removed(images, tmp_path, is_foreign):
    link = tmp_path / "a.cr_link"
    if is_foreign:
        link.touch()
    _, left = prepared(images, tmp_path / "a", PROGRAM)
    link.touch()
    deleted_files.remove_left(left)
    assert link.exists() == is_foreign


def test_a_deleted_file_whose_path_leads_through_a_file_gets_another_name(images, tmp_path):
    (tmp_path / "build").touch()
    assert prepared(images, tmp_path / "build/a", PROGRAM)[0].startswith(f"{tmp_path}/.deleted-")


def test_a_deleted_directory_is_not_taken_for_its_successor(images, tmp_path):
    (tmp_path / "build").mkdir()
    assert prepared(images, tmp_path / "build", DIRECTORY)[0].startswith(f"{tmp_path}/.deleted-")


def test_a_deleted_directory_keeps_its_depth_and_its_new_parents_are_removed(images, tmp_path):
    name, (parent,) = prepared(images, tmp_path / "gone/build", DIRECTORY)
    assert name == f"{os.fsdecode(parent)}/build"
    os.mkdir(parent)
    deleted_files.remove_left([parent])
    assert os.listdir(tmp_path) == ["images"]


def test_attributes_go_to_a_deleted_file_and_not_to_what_has_taken_its_place(children, keep, tmp_path):
    named, deleted = (keep(os.open(tmp_path / name, os.O_RDWR | os.O_CREAT, 0o600)) for name in "ab")
    try:
        os.setxattr(deleted, "user.mark", b"1")
    except OSError:
        pytest.skip("no extended attributes")
    (tmp_path / "b").unlink()
    pid = children.holding(named, deleted).pid
    saved = deleted_files.look([pid])
    os.removexattr(deleted, "user.mark")
    deleted_files.give(saved | {f"{pid} {named}": {"user.mark": b"1"}})
    assert ["user.mark" in os.listxattr(fd) for fd in (named, deleted)] == [False, True]


def test_the_link_to_a_file_that_nfs_keeps_is_made_unique_and_made_again(images, tmp_path):
    kept, link = tmp_path / ".nfs01", tmp_path / "link_remap.2"
    kept.touch()
    link.hardlink_to(kept)
    images.put("files.img", regular(1, kept), regular(2, link), PIPE)
    images.put("remap-fpath.img", remap(1, 2, LINKED))
    (new,) = nfs_links.make_unique(images.fd)
    assert images.get("files.img") == encoded(regular(1, kept), regular(2, new), PIPE)
    assert not link.exists()
    nfs_links.remove([new])
    assert nfs_links.prepare(images.fd) == [new]
    assert kept.samefile(os.fsdecode(new))


def test_stray_bytes_go_from_a_directory_in_proc_and_true_names_stay(images, children, keep):
    directory = f"/proc/{os.getpid()}"
    child = children.holding(keep(os.open(f"{directory}/status", os.O_RDONLY)), cwd=directory)
    others = regular(2, f"{directory}/status"), PIPE
    images.put("files.img", regular(1, f"{directory}/\x01x"), *others)
    proc_files.correct_names(images.fd, [child.pid])
    assert images.get("files.img") == encoded(regular(1, directory), *others)


def unix(state=1, peer=0, kind=1, name=b"/run/a", deleted=1):
    return {1: 5, 2: 1, 16: {3: kind, 4: state, 8: peer, 11: name, **({15: 1} if deleted else {})}}


def test_listeners_come_first_and_only_a_lone_connection_loses_its_deleted_name(images):
    untouched = PIPE, unix(peer=7), unix(kind=2), unix(deleted=0)
    images.put("files.img", unix(), *untouched, unix(state=10))
    unix_connections.fix_images(images.fd)
    assert images.get("files.img") == encoded(unix(state=10), unix(name=b"", deleted=0), *untouched)


@pytest.fixture
def unnamed(images, children, tmp_path):
    """Saves a file that was made with O_TMPFILE, and returns the path by which CRIU is to open it."""
    try:
        os.close(os.open(tmp_path, os.O_TMPFILE | os.O_RDWR))
    except OSError:
        pytest.skip("no O_TMPFILE")

    def restore(mode=0o100640, chunk=4):
        images.put("files.img", regular(1, tmp_path / "#12"))
        images.put("remap-fpath.img", remap(1, 5, GHOST))
        about = {1: os.getuid(), 2: os.getgid(), 3: mode, 9: 1, 10: 8}
        images.put("ghost-file-5.img", about, encode({1: chunk, 2: 2}), tail=b"data")
        unnamed_files.prepare(images.fd, lambda files: children.holding(*files).pid)
        return images.paths()[1]

    return restore


def test_an_unnamed_file_is_made_again_so_that_it_can_get_a_name(unnamed, images, tmp_path):
    os.link(unnamed(), "named", dst_dir_fd=images.fd)
    named = images.path / "named"
    assert (named.read_bytes(), named.stat().st_mode) == (b"\0\0data\0\0", 0o100640)
    assert images.get("remap-fpath.img") == []


@pytest.mark.parametrize("damage", [{"mode": stat.S_IFIFO | 0o600}, {"chunk": 6}])
def test_an_unnamed_file_that_is_damaged_is_left_to_criu(unnamed, images, tmp_path, damage):
    assert unnamed(**damage) == f"{tmp_path}/#12"
    assert images.names() == ["files.img", "ghost-file-5.img", "remap-fpath.img"]


def test_a_job_without_deleted_files_has_no_remaps_to_edit(images):
    images.put("files.img", PIPE)
    unnamed_files.prepare(images.fd, hold=None)
    assert (deleted_files.prepare(images.fd), images.get("files.img")) == ([], encoded(PIPE))
