"""Mapped files without a name: how they are found, named in the images, and read."""

import mmap
import os
import stat
from types import SimpleNamespace

import pytest

from omcore.capture.kinds.memory import contents, deleted_names, nameless, stand_ins
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.host.linux import procfs
from tests.support.capturekit import GHOST, LINKED, PAGE, encoded, mapping, regular, remap


@pytest.mark.parametrize(
    ("path", "rights", "is_nameless"),
    [
        ("/data/a (deleted)", "rw-p", True),
        ("[anon_shmem:pool]", "rw-s", True),
        ("/anon_hugepage (deleted)", "rw-s", True),
        ("/anon_hugepage (deleted)", "rw-p", False),
        ("/[aio] (deleted)", "rw-s", False),
        ("/data/a", "rw-s", False),
    ],
)
def test_a_mapping_is_nameless_if_its_file_cannot_be_opened_by_its_path(path, rights, is_nameless):
    assert nameless.is_nameless(mapping(path=path, rights=rights)) == is_nameless


def test_shared_anonymous_memory_is_noticed(children):
    assert not nameless.any_in([children.holding().pid])
    assert nameless.any_in([children.python(f"libc.mmap(0, {PAGE}, 3, 0x21, -1, 0)").pid])


@pytest.mark.skipif(not procfs.is_capable(21), reason="needs CAP_SYS_ADMIN")
def test_a_mapped_file_that_has_lost_one_of_two_names_is_noticed(children, tmp_path):
    (tmp_path / "a").write_bytes(bytes(PAGE))
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    code = f"fd = os.open('a', os.O_RDWR); libc.mmap(0, {PAGE}, 3, 1, fd, 0); os.close(fd); os.unlink('a')"
    pid = children.python(code, cwd=tmp_path).pid
    assert nameless.any_linked_in([pid])
    (tmp_path / "b").unlink()
    assert not nameless.any_linked_in([pid])


@pytest.fixture
def other_name(tmp_path, monkeypatch):
    monkeypatch.setattr(nameless, "_MOST_SEARCHED", 50)
    (path := tmp_path / "near" / "other").parent.mkdir()
    path.touch()
    return path


def test_another_name_is_found_nearby_but_not_on_another_file_system(other_name, tmp_path):
    about = other_name.stat()
    assert nameless.name_of(about, str(tmp_path), []) == str(other_name)
    elsewhere = os.stat_result((about.st_mode, about.st_ino, about.st_dev + 1, *about[3:]))
    assert nameless.name_of(elsewhere, str(tmp_path), []) == ""


def test_the_search_gives_up_among_many_names_except_in_the_files_own_directory(other_name, tmp_path):
    for number in range(50):
        (other_name.parent / str(number)).touch()
    assert nameless.name_of(other_name.stat(), str(tmp_path), []) == ""
    assert nameless.name_of(other_name.stat(), str(other_name.parent), []) == str(other_name)


def linked_by_criu(images, other_name, lost):
    (link := other_name.with_name("link_remap.2")).hardlink_to(other_name)
    images.put("files.img", regular(1, other_name.with_name(lost)), regular(2, link))
    images.put("remap-fpath.img", remap(1, 2, LINKED))
    deleted_names.correct(images.fd, [], {}, rootless=False)
    return link


def test_a_file_is_restored_by_the_name_that_it_still_has(images, other_name):
    assert not linked_by_criu(images, other_name, "lost").exists()
    assert (images.paths(), images.get("remap-fpath.img")) == ({1: str(other_name)}, [])


def test_a_file_that_nfs_keeps_is_restored_by_crius_link(images, other_name):
    assert linked_by_criu(images, other_name, ".nfs01").exists()
    assert images.get("remap-fpath.img") == encoded(remap(1, 2, LINKED))


@pytest.mark.parametrize(("kind", "ours"), [(stat.S_IFREG, True), (stat.S_IFDIR, False)])
def test_a_deleted_regular_file_is_given_to_the_user_of_the_pod(images, tmp_path, kind, ours):
    images.put("files.img", regular(1, tmp_path / "lost"))
    images.put("remap-fpath.img", remap(1, 5, GHOST))
    images.put("ghost-file-5.img", {1: 61240, 2: 61240, 3: kind})
    deleted_names.correct(images.fd, [], {}, rootless=True)
    owner = {1: os.getuid(), 2: os.getgid()} if ours else {1: 61240, 2: 61240}
    assert images.get("ghost-file-5.img") == encoded(owner | {3: kind})


def memory(rights, offset_pages=0):
    one = mapping(rights=rights, path="/dev/zero (deleted)", inode=7, device=nameless.memory_device())
    one.offset = offset_pages * PAGE
    return one


def test_criu_needs_help_with_memory_unless_all_of_it_is_shared(images, children):
    pid = children.holding().pid
    stand_ins.fill(images.fd, {pid: [memory("rw-s")]}, None)
    assert images.names() == []
    for one in (memory("rw-p"), memory("rw-s", offset_pages=1)):
        with pytest.raises(stand_ins.Unanswered, match="could not be shown"):
            stand_ins.fill(images.fd, {pid: [one]}, None)


@pytest.fixture
def memfd(keep):
    return keep(os.memfd_create("data"))


def read(pid, memfd, write=None, can_call=False):
    """Return the size of a mapped memfd and its pages that are not empty."""
    pages = {}
    (file,) = (one for one in nameless.find({pid: procfs.smaps(pid)}).values() if one.inode == os.fstat(memfd).st_ino)

    def collect(at, data):
        pages.update({(at + part) // PAGE: data[part : part + PAGE].strip(b"\0") for part in range(0, len(data), PAGE)})

    reading = contents.PageReader(in_memory=True, write=write or collect)
    with Helpers() as helpers:
        reading.read(file, helpers if can_call else SimpleNamespace(agent=lambda pid: None))
    return reading.size, {page: data for page, data in pages.items() if data}


def test_a_file_is_read_beyond_its_mapping_with_the_help_of_its_process(children, memfd):
    os.pwrite(memfd, b"first", 0)
    os.pwrite(memfd, b"last", 9 * PAGE)
    pid = children.python(f"libc.mmap(0, {PAGE}, 3, 1, {memfd}, 0)", [memfd]).stop().pid
    assert read(pid, memfd) == (PAGE, {0: b"first"})
    assert read(pid, memfd, can_call=True) == (10 * PAGE, {0: b"first", 9: b"last"})


def test_a_mapping_beyond_the_end_of_its_file_does_not_make_it_longer(children, memfd):
    os.pwrite(memfd, b"first", 0)
    code = f"libc.mmap(0, {2 * PAGE}, 3, 1, {memfd}, 0); libc.mmap(0, {PAGE}, 3, 1, {memfd}, {5 * PAGE})"
    assert read(children.python(code, [memfd]).pid, memfd) == (PAGE, {0: b"first"})


def test_a_file_that_shrinks_while_it_is_read_is_refused(memfd, keep):
    os.write(memfd, b"x" * (1 << 19))
    keep(mmap.mmap(memfd, 0))
    with pytest.raises(ValueError, match="cannot be read"):
        read(os.getpid(), memfd, write=lambda at, data: os.ftruncate(memfd, 0))


def test_holes_that_would_fill_half_of_the_machine_are_not_read(memfd, keep, monkeypatch):
    os.ftruncate(memfd, 2 << 20)
    keep(mmap.mmap(memfd, 0))
    monkeypatch.setattr(os, "sysconf", {"SC_PHYS_PAGES": (3 << 20) // PAGE}.get)
    with pytest.raises(ValueError, match="holes cannot be found"):
        read(os.getpid(), memfd)


def test_the_memory_of_a_device_is_not_read():
    one = mapping(rights="rw-s", path="/dev/card (deleted)", flags="rd wr io", inode=7)
    (file,) = nameless.find({os.getpid(): [one]}).values()
    with pytest.raises(ValueError, match="memory of a device"):
        contents.PageReader(in_memory=False, write=None).read(file, Helpers())


@pytest.mark.parametrize(
    ("swapped", "found"), [([False, False], [(PAGE, 2 * PAGE)]), ([True, False], None), ([False, True], None)]
)
def test_holes_are_believed_only_if_nothing_was_swapped_out_before_or_after(monkeypatch, swapped, found):
    answers = iter(swapped)
    monkeypatch.setattr(contents, "_swapped", lambda view: next(answers))
    assert contents._with_data(contents.MappedRange(2, 0, 2 * PAGE, 0), 2 * PAGE, lambda start, size: b"\0\1") == found
