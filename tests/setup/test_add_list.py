"""`omview add --list`: a list read whole before anything is done; the dead, the strange and the good of it."""

from __future__ import annotations

import io

import pytest

from omcore.client import SocketClient, connect
from omcore.common import ssh
from omcore.errors import UsageError
from omview.cli import add_list as addlist
from omview.cli.add_list import add_list, read_hosts
from tests.support.addkit import MARKS, OMVIEW, There
from tests.support.engines.kit import Engine

pytestmark = [pytest.mark.io, *MARKS]


def test_a_list_has_a_host_a_line_and_remarks() -> None:
    assert read_hosts(io.BytesIO(b"\xef\xbb\xbf# mine\r\nash\r\n\n  ana@birch  # the fast one\nash\n")) == (
        "ash",
        "ana@birch",
    )


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("ash\n-oProxyCommand=x\n", "line 2: '-oProxyCommand=x' is not a valid host name"),
        ("ash birch\n", "line 1: "),
        ("# nobody\n", "There are 0 hosts"),
        ("\n".join(f"h{number}" for number in range(1001)), "There are 1001 hosts"),
        ("x" * 5000, "line 1: "),
        ("ash\n# Büro\n", "line 2: not UTF-8 text"),
    ],
)
def test_what_is_no_list_is_refused_before_anything_is_done(text: str, sentence: str) -> None:
    with pytest.raises(UsageError) as caught:
        read_hosts(io.BytesIO(text.encode("latin-1")))
    assert caught.value.text.startswith(sentence)


async def test_the_dead_hold_up_nobody_and_are_named(
    ash: Engine, there: There, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def found() -> SocketClient:
        return await connect(ash.places.socket)

    monkeypatch.setattr(addlist, "connect_or_start", found)
    monkeypatch.setattr(addlist, "AT_ONCE", 2)
    monkeypatch.setattr(ssh, "CONNECT_S", 1)
    config = there.place / "config.me"
    right = config.read_text()
    locked = right.replace("Host cedar", "Host locked").replace(f"{there.place}/me\n", f"{there.place}/other\n")
    dead = "Host dead\nHostName 127.0.0.1\nPort 1\n"  # nobody listens; the silent one says nothing
    config.write_text(f"{dead}\nHost silent\nProxyCommand sleep 1000\n\n{locked}\n{right}")
    failed = await addlist._add_list(("dead", "silent", "locked", "cedar"), False, False, OMVIEW)
    assert [failure.host for failure in failed] == ["dead", "silent", "locked"]
    assert "Connection refused" in failed[0].text
    assert "Permission denied" in failed[2].text
    await ash.names("ash", "cedar")
    told = capsys.readouterr().err
    assert "/4] cedar: it is now node 2 of this cluster." in told
    assert "[4/4] " in told
    assert len(ash.node.state.roster) == 2


def test_the_end_says_how_many_and_the_status_that_some_failed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def some(hosts: tuple[str, ...], *_: object) -> list[addlist.Failed]:
        return [addlist.Failed(hosts[1], "it is dead.", "wake it")] if len(hosts) > 1 else []

    monkeypatch.setattr(addlist, "_add_list", some)
    assert add_list(("ash", "birch"), False, False, None) == 1
    said = capsys.readouterr()
    assert said.out == "1 of 2 machines in this cluster.\n"
    assert said.err == "omview: birch was not added: it is dead.\n  hint: wake it\n"
    assert add_list(("ash",), False, False, None) == 0
