"""The network paths that the next node must ask its server about."""

import pytest

from omcore.capture.nfs import image, network_mounts
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.host.linux import procfs


def mount(point, kind):
    return procfs.Mount(f"1 0 0:50 / {point} rw - {kind} source rw".encode())


@pytest.fixture
def share(tmp_path, monkeypatch):
    (path := tmp_path / "share").mkdir()
    monkeypatch.setattr(image, "NetworkMounts", lambda: NetworkMounts([mount(path, "nfs4")]))
    return path


def test_a_node_without_network_mounts_lists_nothing(images, monkeypatch):
    monkeypatch.setattr(image, "NetworkMounts", lambda: NetworkMounts([]))
    assert (image.save(images.fd, [], ["/data/changed"]), images.names()) == (0, [])


@pytest.mark.usefixtures("share")
def test_a_job_without_network_paths_gets_no_list(images, children):
    assert (image.save(images.fd, [children.holding().pid], []), images.names()) == (0, [])
    assert image.load(images.fd) == ([], [])


def test_an_open_file_that_was_replaced_on_the_server_is_refused(share, images, children, keep):
    (path := share / "log").write_text("old")
    image.save(images.fd, [children.holding(keep(path.open())).pid], [f"{share}/new"])
    assert image.load(images.fd) == ([f"{share}/new"], [str(path)])
    path.unlink()
    path.write_text("new")
    with pytest.raises(OSError, match="another file has taken the name"):
        image.load(images.fd)
    image.forget_inodes(images.fd)
    assert image.load(images.fd)[1] == [str(path)]


@pytest.mark.parametrize(("kind", "exported"), [("ext4", ["/srv/home"]), ("nfs4", []), ("fuse.sshfs", [])])
def test_a_list_of_exports_counts_only_if_it_is_this_machines(tmp_path, monkeypatch, kind, exported):
    (tmp_path / "etab").write_text("/srv/home\t*(rw)\n")
    monkeypatch.setattr(network_mounts, "EXPORTS", str(tmp_path / "etab"))
    assert NetworkMounts([mount("/", kind)]).exported == exported
