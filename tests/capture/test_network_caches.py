"""Which paths the next node is told to look up again.  `make test-machines` shows the effect on real NFS."""

import os
import subprocess
import time

import pytest

from omcore.capture.nfs import image, network_mounts, used
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.nfs.watch import SKEW_S, PathWatch
from omcore.checkpoints.recovery.files.directories import Directories, is_shared
from omcore.common.paths import find_paths
from omcore.files import volumes
from omcore.host.linux import procfs, syscalls
from omcore.setup.local.doctor_site import account_lines, sharing_of, site_lines
from omcore.types import Check, MatrixNode, MatrixView, replace

pytestmark = pytest.mark.io


@pytest.fixture
def share(tmp_path, monkeypatch):
    """A local directory that the list of mounts calls NFS."""
    (place := tmp_path.resolve() / "share").mkdir()
    (place / "a/b").mkdir(parents=True)
    lines = f"1 0 8:1 / / rw - ext4 disk rw\n2 1 0:9 / {place} rw - nfs4 server:/x rw,acdirmax=900,local_lock=all"
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(lines.encode()))
    return place


@pytest.fixture
def watch(share):
    made = PathWatch()
    made.add([str(share)], NetworkMounts())
    yield made
    made.close()


@pytest.fixture
def images(tmp_path):
    yield (fd := os.open(tmp_path, os.O_DIRECTORY))
    os.close(fd)


def test_a_file_that_was_deleted_before_the_watch_began_is_named(share, watch):
    began = time.time()
    watch.note([str(share / "a/b/gone")], began - 2 * SKEW_S)
    assert str(share / "a/b/gone") in watch.changed(began)


def test_only_what_changes_is_named_and_nothing_is_listed_again(share, watch, monkeypatch):
    for name in ("kept", "grown", "gone"):
        (share / "a/b" / name).touch()
    assert str(share / "a/b/kept") in watch.changed()
    since = time.time() + SKEW_S
    subprocess.run(["sh", "-c", "echo >>grown; rm gone; : >new"], cwd=share / "a/b", check=True)
    with monkeypatch.context() as patched:
        patched.delattr(os, "scandir")
        found = watch.changed(since)
    assert set(found) == {str(share / "a/b" / name) for name in ("", "grown", "gone", "new")}


@pytest.mark.parametrize("change", ["mkdir -p c/b", "mv a c", "mv a d; mv d c", "rm -r a; mkdir -p c/b"])
def test_new_and_renamed_directories_are_followed(share, watch, change):
    watch.changed()
    subprocess.run(["sh", "-c", change], cwd=share, check=True)
    watch.changed()
    (share / "c/b/new").touch()
    assert str(share / "c/b/new") in watch.changed()


def test_without_inotify_the_directories_are_listed_again(share, watch, monkeypatch):
    def refused():
        raise OSError(24, "Too many open files")

    monkeypatch.setattr(syscalls, "inotify", refused)
    watch.changed()
    (share / "a/b/new").touch()
    assert str(share / "a/b/new") in watch.changed()


def test_a_copy_takes_no_events_away(share, watch):
    other = watch.copy()
    (share / "a/new").touch()
    assert str(share / "a/new") in set(other.changed()) & set(watch.changed())
    other.close()


def test_a_command_names_paths_that_are_not_there_yet(share):
    found = used.by_command(
        str(share.parent), ["sh", "-c", "cc /etc/x >share/log", "--out=share/a/x.o"], NetworkMounts()
    )
    assert found == [str(share / "log"), str(share / "a/x.o")]


def test_the_next_node_asks_from_the_top_and_insists_on_the_open_file(share, images, monkeypatch):
    with open(share / "log", "w"):
        image.save(images, [os.getpid()], [str(share / "a/b/new"), "/etc/local"])
    monkeypatch.setattr(syscalls, "revalidate", (asked := []).append)
    image.load(images)
    assert asked == list(map(str, [*reversed((share / "a/b/new").parents), share / "a/b/new", share / "log"]))
    (share / "log").rename(share / "log.1")
    (share / "log").touch()
    with pytest.raises(OSError, match="another file has taken the name"):
        image.load(images)
    image.load(images, same_files=False)


def test_the_doctor_says_for_each_node_which_disks_it_shares_and_what_follows():
    some, none = (("/", False), ("/home", True)), (("/", False), ("/home", False))
    no_fuse = Check.refusal("fuse_missing", "This node cannot use FUSE", "As root there: modprobe fuse")
    told = {"me": (), "a": some, "b": some, "c": none, "d": some, "e": ()}
    nodes = [
        MatrixNode(number, name, shared=disks, no_view=no_fuse if name == "d" else None)
        for number, (name, disks) in enumerate(told.items())
    ]
    lines = list(sharing_of(MatrixView(tuple(nodes), ()), me=0))
    assert [line.level for line in lines] == ["ok", "ok", "warn", "warn"]
    assert lines[0].text.startswith(
        "a, b: /home; not /. A job that works on a shared disk normally has that node's /usr"
    )
    assert lines[1].text.startswith("c: none. Jobs from here get their files from this node")
    assert lines[2].text.endswith("Only jobs that work on a shared disk go there: FUSE cannot be used there")
    assert lines[3].text.startswith("e: not known")


def test_the_doctor_names_the_mount_and_what_is_in_the_way(share):
    named, locks, state = site_lines(replace(find_paths(), state=share / "state"))
    assert "nfs4 from server:/x" in named.text
    assert "local_lock=all" in locks.text
    assert "stalls" in state.text


@pytest.mark.parametrize(
    ("line", "said"),
    [("files systemd # sss", []), ("files [NOTFOUND = continue] ldap", ["from ldap"]), ("sss files", ["from sss;"])],
)
def test_the_doctor_names_where_accounts_come_from(tmp_path, line, said):
    (tmp_path / "nsswitch").write_text(f"#passwd: nis\npasswd:\t{line}\ngroup: winbind\n")
    assert [one.text[:9] for one in account_lines(tmp_path / "nsswitch")] == said


def test_what_this_node_serves_counts_under_each_of_its_names(tmp_path, monkeypatch):
    (tmp_path / "etab").write_text("/export/our\\040home\t*(rw)\n/srv/data\ta(rw)\n/srv/data\tb(ro)\n")
    monkeypatch.setattr(network_mounts, "EXPORTS", str(tmp_path / "etab"))
    places = ("8:1 / /", "8:1 /home /export/our\\040home", "8:1 /srv/data/a /a", "8:1 /srv/x /x", "8:2 / /home/own")
    mounts = procfs.parse_mounts("\n".join(f"1 0 {one} rw - ext4 disk rw" for one in places).encode())
    network = NetworkMounts(mounts)
    assert network.exported == ["/a", "/export/our home", "/home", "/srv/data"]
    assert [network.kind_at(path) for path in ("/home/ana", "/home/own/x", "/srv/database")] == ["nfs", "", ""]
    (named,) = site_lines(replace(find_paths(), state="/home/ana"), mounts)
    assert "/home (served by this node)" in named.text


@pytest.mark.parametrize("order", [1, -1], ids=["to the client", "to the server"])
@pytest.mark.parametrize(("address", "shared"), [("10.0.0.1", True), ("10.0.0.2", False)])
def test_a_server_and_its_client_know_that_they_share_a_directory(tmp_path, monkeypatch, order, address, shared):
    (place := tmp_path.resolve() / "share").mkdir()
    device = f"{os.major(place.stat().st_dev)}:{os.minor(place.stat().st_dev)}"
    server, client = f"1 0 {device} / / rw - ext4 disk rw", f"1 0 {device} / / rw - nfs4 s:/ rw,addr={address}"
    (tmp_path / "etab").write_text(f"{place}\t*(rw)\n")
    monkeypatch.setattr(network_mounts, "EXPORTS", str(tmp_path / "etab"))
    monkeypatch.setattr(volumes, "interface_addresses", lambda: [("eth0", "10.0.0.1")])
    source, destination = (server, client)[::order]
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(source.encode()))
    (saved := Directories("", True)).record([str(place)], set(), 1 << 62)
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(destination.encode()))
    assert is_shared(str(place), saved.nodes) == shared
