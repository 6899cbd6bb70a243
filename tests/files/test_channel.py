"""The channel to home's file server, and the server's guards, met with requests that no view would send."""

import contextlib
import errno
import os
import random
import secrets
import select
import socket
import threading
from pathlib import Path

import msgspec
import pytest

from omcore.files import home_channel
from omcore.files.home_channel import Session
from omcore.files.service import doors, wire
from omcore.files.service.control import FileServer
from omcore.files.service.process import ServerTask

pytestmark = pytest.mark.io


class Relay:
    """A port that passes bytes on to another one, until it is told to cut everything."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = self._listener.getsockname()
        self._open: list[socket.socket] = []
        self.shut = False
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                if self.shut:
                    near.close()
                    continue
                far = socket.create_connection(("127.0.0.1", self._port))
                self._open += [near, far]
                for end in (near, far):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for one, other in ((near, far), (far, near)):
                    threading.Thread(target=self._pass, args=(one, other), daemon=True).start()

    @staticmethod
    def _pass(one: socket.socket, other: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := one.recv(1 << 14):
                other.sendall(data)
        for end in (one, other):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def cut(self) -> None:
        """Break every connection."""
        while self._open:
            with contextlib.suppress(OSError):
                self._open.pop().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.close()
        self.cut()


class Caller:
    """A session with a server, through a relay."""

    def __init__(self, door, key=b""):
        self.door, self.relay, self._key = door, Relay(door.port), key
        self.session = Session(secrets.token_bytes(16))

    def _turn(self):
        """Return False if there is no connection.  With a key of its own, it tries only once."""
        session, connect = self.session, lambda: socket.create_connection(self.relay.address)
        if session.line is None:
            if not (line := doors.knock(connect, self.door.door, session.name, self._key or self.door.key)):
                return False
            session.begin(line)
        try:
            session.tell()
            assert select.select([session.line.sock], [], [], 10)[0]
            session.hear()
        except home_channel.Broken:
            session.drop()
        return session.line is not None

    def ask(self, call, grant=""):
        """Return the answer, or None if the session has ended."""
        volume = call.place.key[0] if hasattr(call, "place") else 0
        self.session.kept += wire.frame(wire.Request(1, volume, grant, call))
        while not self.session.over and (self._turn() or not self._key):
            for body in wire.unframe(self.session.waiting):
                if isinstance(news := msgspec.msgpack.decode(body, type=wire.News), wire.Answer):
                    return news
        return None

    def place(self, path):
        place = wire.Place(self.ask(wire.Hello(b"")).facts.key, None, ())
        for name in map(os.fsencode, path.parts[1:]):
            place = wire.Place(self.ask(wire.Look(place, name)).entries[0].facts.key, place.key, (*place.path, name))
        return place


@pytest.fixture
def server(tmp_path):
    (tmp_path / "open/keys").mkdir(parents=True)
    (tmp_path / "open/keys/key").write_text("secret")
    (tmp_path / "open/netrc").write_text("secret")
    hide = tuple(str(tmp_path / "open" / name) for name in ("keys", "netrc", "later"))
    yield FileServer(ServerTask(str(tmp_path / "run"), str(tmp_path / "store"), hide))
    (tmp_path / "lease").unlink(missing_ok=True)


@pytest.fixture
def caller(server, tmp_path):
    made = Caller(server.grant("job", (0, 1), "node", tmp_path / "lease", "127.0.0.1"))
    yield made
    made.session.close()


def test_requests_come_once_and_in_order_over_broken_connections(caller, tmp_path):
    place = caller.place(tmp_path / "open")
    for number in range(10):
        threading.Thread(target=caller.relay.cut).start()
        assert not caller.ask(wire.Make(place, b"%d" % number, 0o40700, 0), caller.door.grant).error


def test_a_guest_with_another_key_gets_nothing(caller):
    assert Caller(caller.door, key=bytes(32)).ask(wire.Hello(b"")) is None
    assert caller.ask(wire.Hello(b"")).facts


def test_a_node_is_served_only_while_it_has_a_lease(server, caller, tmp_path):
    assert caller.ask(wire.Hello(b"")).facts
    (tmp_path / "lease").unlink()
    server.review()
    assert Caller(caller.door, key=caller.door.key).ask(wire.Hello(b"")) is None


def test_a_change_needs_a_grant_of_the_same_node(server, caller, tmp_path):
    other = server.grant("other", (0, 1), "other node", tmp_path / "lease", "127.0.0.1")
    change = wire.Make(caller.place(tmp_path / "open"), b"new", 0o40700, 0)
    assert [caller.ask(change, grant).error for grant in ("", other.grant)] == [wire.FENCED] * 2


def test_no_request_reaches_what_is_hidden(caller, tmp_path):
    around, keys, netrc = (caller.place(tmp_path / "open" / name) for name in ("", "keys", "netrc"))
    assert caller.ask(wire.Look(keys, b"key")).entries[0].facts is None
    assert caller.ask(wire.Look(around, b"keys/key")).error == errno.EINVAL
    for call in (
        wire.Open(netrc, 1, os.O_RDONLY),
        wire.Link(around, b"copy", netrc),
        wire.Rename(around, b"keys", around, b"shown", 0),
        wire.Make(around, b"later", 0o40700, 0),
    ):
        assert caller.ask(call, caller.door.grant).error == errno.EACCES


@pytest.mark.skipif(not os.path.isdir("/run/lock"), reason="no /run/lock")
def test_of_run_only_the_directories_for_locks_and_users_are_served(caller):
    run, names = caller.place(Path("/run")), set(os.listdir(b"/run"))
    served = names & {b"lock", b"user"}
    assert {entry.name for entry in caller.ask(wire.List(run, ())).entries} == served
    assert {name for name in names if caller.ask(wire.Look(run, name)).entries[0].facts} == served


def test_odd_requests_are_answered_and_show_no_secret(caller, tmp_path):
    (tmp_path / "open/link").symlink_to("keys")
    places = [caller.place(tmp_path / "open" / name) for name in ("", "keys", "netrc", "link")]
    dice, names = random.Random(1), [b"..", b".", b"keys", b"key", b"netrc", b"link", b"a/b", b"\0", b"x" * 999, b"x"]
    for _ in range(400):
        (one, two), (name, new) = dice.choices(places, k=2), dice.choices(names, k=2)
        one = dice.choice([one, wire.Place(one.key, two.key, (*two.path, name))])
        handle, word = dice.randrange(3), dice.choice([0, 2, 0o100600, dice.getrandbits(31)])
        calls = [
            wire.Look(one, name, True), wire.List(one, (name,)), wire.Fetch(one, (name,)), wire.Scan(one, word),
            wire.Open(one, handle, word), wire.Read(handle, 0, 99), wire.Create(one, name, handle, word, word, word),
            wire.Link(one, name, two), wire.Rename(one, name, two, new, 0), wire.Make(one, name, word, word, new),
            wire.Lock(handle, word, 1, word, 9), wire.Close(handle), wire.Return(one.key), wire.GetAttribute(one, name),
        ]  # fmt: skip
        assert b"secret" not in wire.frame(caller.ask(dice.choice(calls), caller.door.grant))
    assert (tmp_path / "run/log").read_text() == ""


def test_a_session_that_claims_the_impossible_is_cut() -> None:
    session = Session(b"s" * 16)
    with pytest.raises(home_channel.Broken):
        session._confirm(1)
    session.kept += b"abc"
    session._confirm(2)
    assert (session.base, bytes(session.kept)) == (2, b"c")
    with pytest.raises(home_channel.Broken):
        session._confirm(1)
