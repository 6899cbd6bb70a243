"""`omview sessions`: the promised fields, and lines for people."""

from __future__ import annotations

import io
import json

import pytest

from omcore.protocol.requests import SessionsSeen
from omcore.types import Connection, ProcKey, SessionProc, SessionView
from tests.omview.cli.fake import FakeClient, Omview

FIELDS = (
    "user node tty ssh path from from_port from_name age_s idle_s cpu_percent rss_bytes processes movable front pid "
    "holder_pid tree out"
)
SHELL, HOLDER = ProcKey(2, 41, 7), ProcKey(2, 40, 6)
LINE = Connection("10.0.0.2", 22, "10.9.9.9", 50001)
ONE = SessionView(
    SHELL, HOLDER, "ana", "pts/3", True, LINE, "laptop", 4000.0, 3700.0, "vi \x1b[2J", None, 5 << 20, 1, None,
    (SessionProc(SHELL, 0, "-bash", True),), (Connection("10.0.0.2", 50002, "10.0.0.3", 22),),
)  # fmt: skip


@pytest.fixture
def visited(client: FakeClient) -> FakeClient:
    client.people = SessionsSeen((ONE,), (), (3,))
    return client


def test_json_has_the_promised_fields(visited: FakeClient, omview: Omview) -> None:
    (one,) = json.loads(omview("sessions", "--json").out)
    assert " ".join(one) == FIELDS
    assert (one["path"], one["from"], one["cpu_percent"]) == (["laptop", "birch"], "10.9.9.9", None)
    assert one["out"] == [{"from": "10.0.0.2", "from_port": 50002, "to": "10.0.0.3", "to_port": 22}]
    assert one["tree"] == [{"pid": 41, "depth": 0, "command": "-bash", "front": True}]


def test_a_line_each_and_who_was_silent(visited: FakeClient, omview: Omview) -> None:
    said = omview("sessions")
    lines = said.out.splitlines()
    assert lines[0].split() == ["USER", "PATH", "TTY", "SINCE", "IDLE", "CPU", "MEM", "MOVABLE", "FOREGROUND"]
    assert lines[1].split()[:5] == ["ana", "laptop", ">", "birch", "pts/3"]
    assert "\x1b" not in said.out
    assert "1 session of 1 person, 0 chains, 1 idle for an hour or more." in said.out
    assert "cedar did not answer." in said.err


def test_nobody_is_logged_in(client: FakeClient, omview: Omview) -> None:
    assert omview("sessions").out == "Nobody is logged in.\n"


def test_a_word_to_a_terminal(visited: FakeClient, omview: Omview) -> None:
    said = omview("tell", "birch:pts/3", "go", "home")
    assert (said.code, said.out) == (0, "ana was told.\n")
    assert visited.told == [("tell", SHELL, "go home")]
    assert omview("tell", "birch", "go").out == "ana was told.\n"


@pytest.mark.parametrize(
    ("where", "words"),
    [
        ("birch:pts/9", "Nobody is logged in at birch:pts/9."),
        ("nowhere:pts/1", "nowhere"),
        ("cedar:pts/1", "cedar did not answer."),
        ("ash:pts/1", "Nobody is logged in at ash:pts/1."),
    ],
)
def test_nobody_there_is_one_sentence(visited: FakeClient, omview: Omview, where: str, words: str) -> None:
    for verb in (("tell", where, "x"), ("disconnect", "-y", where)):
        said = omview(*verb)
        assert said.code != 0
        assert words in said.err
    assert not visited.told


def test_disconnect_shows_what_ends_and_asks(visited: FakeClient, omview: Omview, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    said = omview("disconnect", "birch:pts/3")
    assert "41  -bash" in said.out
    assert "Nothing was done." in said.err
    assert said.code != 0
    assert not visited.told
    assert "Name one session." in omview("disconnect", "birch").err
    said = omview("disconnect", "-y", "birch:pts/3")
    assert "Disconnected ana from birch:pts/3." in said.out
    assert visited.told == [("signal_process", HOLDER, 15)]
