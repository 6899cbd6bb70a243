"""The files of unix sockets survive a restore, and a socket keeps the options that its program chose."""

import os
import socket

import pytest
from msgspec.structs import replace

from omcore.capture.kinds.network import round_trips, socket_names, socket_options
from omcore.capture.kinds.network.socket_names import NameTaken, SocketNames
from omcore.host.linux.net import tap
from tests.support.capturekit import tree


@pytest.fixture
def bind(tmp_path, monkeypatch, keep):
    """Binds a socket to the file "socket", by a name that is short enough wherever the test runs."""
    monkeypatch.chdir(tmp_path)

    def bound():
        (sock := keep(socket.socket(socket.AF_UNIX))).bind("socket")
        return sock

    return bound


@pytest.fixture
def saved(bind, images, children, tmp_path):
    images.put("files.img", {1: 5, 2: 1, 16: {11: "socket", 14: tmp_path}})
    SocketNames().save(job := tree(children.holding(bind()), images=images.fd, saved={}, last_copy=False))
    return job


def test_the_original_gets_its_file_back_when_the_copy_is_dropped(saved, bind):
    before, kind = os.stat("socket"), SocketNames()
    kind.before_restore(saved)
    bind()
    kind.give(saved)
    kind.drop_copy(saved)
    assert os.path.samestat(os.stat("socket"), before)


@pytest.mark.parametrize(("listens", "why"), [(True, "another program there listens"), (False, "another file there")])
def test_a_copy_may_not_take_the_name_of_somebody_elses_file(saved, bind, tmp_path, listens, why):
    os.rename("socket", "elsewhere")
    bind() if listens else (tmp_path / "socket").touch()
    theirs, kind = os.stat("socket"), SocketNames()
    saved.saved["socket_times"] = {}  # the clock of a file system is coarse
    kind.before_restore(saved)
    bind()
    with pytest.raises(NameTaken, match=why):
        kind.give(saved)
    kind.drop_copy(saved)
    assert os.path.samestat(os.stat("socket"), theirs)


def test_the_originals_file_under_another_inode_number_is_refused(saved, tmp_path):
    saved.saved["socket_names"][str(tmp_path / "socket")] += 1
    with pytest.raises(OSError, match="different inode numbers"):
        SocketNames().before_restore(saved)


@pytest.mark.parametrize("names", [["/run/a"], {"/run/a": "7"}])
def test_damaged_names_are_refused(names):
    with pytest.raises(ValueError, match="damaged"):
        socket_names.ENTRY.read({"socket_names": names})


@pytest.mark.parametrize(
    ("kind", "option"), [(socket.SOCK_DGRAM, socket.IP_MULTICAST_TTL), (socket.SOCK_STREAM, socket.IP_TTL)]
)
def test_a_chosen_option_is_carried(children, keep, kind, option):
    original, untouched, copy = (keep(socket.socket(type=kind)) for _ in range(3))
    original.setsockopt(socket.IPPROTO_IP, option, 9)
    (chosen,) = socket_options.look([children.holding(original, untouched).pid])
    socket_options.give([replace(chosen, pid=os.getpid(), fd=copy.fileno())])
    assert copy.getsockopt(socket.IPPROTO_IP, option) == 9


def test_only_the_routes_of_a_family_with_peers_are_turned(monkeypatch):
    turned = []
    monkeypatch.setattr(tap, "turn_inward", lambda family, inward: turned.append((family, inward)))
    monkeypatch.setattr(round_trips, "_connect_once", lambda family, own, peer: None)
    round_trips.teach(["127.0.0.1"])
    assert turned == [(socket.AF_INET, True), (socket.AF_INET, False)]
