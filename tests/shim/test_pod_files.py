"""Which of the node's files a pod shows, covers or replaces."""

import os

import pytest

from omcore.capture import image_entries, protobuf
from omcore.capture.criu_fields import FileEntry
from omcore.host.linux import procfs, syscalls
from omcore.shim import file_mounts, namespaces, old_libraries, own_root, ssh_config
from omcore.shim.protocol import SavedCopies
from tests.shim.kit import write_image

pytestmark = pytest.mark.usefixtures("space")


def test_a_symbolic_link_is_shown_as_a_link(tmp_path):
    (source := tmp_path / "source").symlink_to("elsewhere")
    file_mounts.show_entry(str(source), source.lstat(), str(tmp_path / "shown"))
    assert os.readlink(tmp_path / "shown") == "elsewhere"


def test_no_mount_point_is_made_among_the_nodes_own_files(tmp_path, monkeypatch):
    (tmp_path / "content").touch()
    monkeypatch.setattr(syscalls, "mount", lambda source, *_, **__: os.close(int(os.path.basename(source))))
    binds = [["content", str(tmp_path / "new/file")]]
    files = file_mounts.ShippedFiles(SavedCopies(str(tmp_path), [], binds))
    with pytest.raises(FileNotFoundError):
        files.mount()
    assert not (tmp_path / "new").exists()


def test_a_directory_in_run_is_shown_only_if_it_has_nothing_but_files(tmp_path):
    (linked := tmp_path / "resolv.conf").touch()
    assert namespaces._shown_of_run([str(linked)], None)[-1:] == [str(tmp_path)]
    os.mkfifo(tmp_path / "service")
    assert namespaces._shown_of_run([str(linked)], None)[-1:] == [str(linked)]


def test_no_pod_is_made_if_its_helper_does_not_write_the_maps(stack):
    null = stack.enter_context(open(os.devnull, "r+b")).fileno()  # noqa: SIM115
    with pytest.raises(PermissionError, match="gid_map"):
        namespaces._await_maps(null, null)


@pytest.mark.parametrize(("roots", "replaced"), [([], False), (["/"], False), (["/", "/slurm/17"], True)])
def test_only_a_tmp_that_is_a_bound_directory_needs_another_root(monkeypatch, roots, replaced):
    mounts = [procfs.Mount(f"2 1 8:1 {root} /tmp rw - ext4 /dev/sda rw".encode()) for root in roots]
    monkeypatch.setattr(procfs, "mounts", lambda: mounts)
    try:
        own_root.replace_tmp()
    except PermissionError:  # from its first mount
        assert replaced
    else:
        assert not replaced


def test_only_files_that_ssh_would_accept_outside_are_covered(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_config, "_FOLDER", str(tmp_path))
    for name, text, mode in (("ssh_config", "Include *.conf", 0o644), ("a.conf", "A", 0o644), ("b.conf", "B", 0o664)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
    assert ssh_config.included() == ({f"{tmp_path}/a.conf": b"A"} if os.geteuid() == 0 else {})


@pytest.mark.parametrize(
    ("name", "build", "extra", "is_copied"),
    [
        ("libc.so.6", b"old!", 0, True),
        ("libc.so.6", b"new!", 0, False),
        ("libc.so.6", b"old!", 1, False),
        ("x", b"", 0, False),
    ],
)
def test_an_image_maps_the_shipped_library_only_if_it_was_made_with_that(
    tmp_path, image_dir, monkeypatch, name, build, extra, is_copied
):
    monkeypatch.setattr(old_libraries, "_PLACE", str(tmp_path / "copies"))
    (tmp_path / "libc.so.6").write_bytes(b"new!\0GLIBC_2.41\0")
    (tmp_path / "shipped").write_bytes(old := b"old!\0GLIBC_2.31\0")
    path = os.fsencode(tmp_path / name)
    entry = [(6, path), (8, len(old) + extra), (11, int.from_bytes(build, "little"))]
    write_image(image_dir, "files.img", [(1, 1), (3, protobuf.message(entry))])
    with open(tmp_path / "shipped", "rb") as shipped:
        old_libraries.OldLibraries([(shipped.fileno(), str(tmp_path / "libc.so.6"))]).lay_out(image_dir)
    mapped = image_entries.read_one(image_dir, FileEntry).regular.name
    assert (mapped != path) == is_copied
    assert [one.read_bytes() for one in tmp_path.glob("copies/*")] == [old] * is_copied
