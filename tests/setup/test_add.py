"""`omview add` through a real sshd on the loopback, with keys that the test makes."""

from __future__ import annotations

import asyncio
import time

import pytest

from omcore.client import SocketClient, connect
from omcore.cluster.membership.roster_news import FROZEN
from omcore.errors import OmError, UsageError
from omcore.host.criu import find_criu
from omcore.keys.key_handover import sign_turn
from omcore.keys.keys import CLUSTER_KEY, generate_cluster_key, load_node_key
from omcore.protocol import messages
from omview import ssh_join
from omview.cli import add
from omview.cli.find import find_node
from omview.ssh_join import keep_name
from tests.support.addkit import MARKS, OMVIEW, There, admit, begin
from tests.support.engines.kit import Engine, meet, seen

pytestmark = [pytest.mark.io, *MARKS]


async def test_a_machine_is_admitted_over_ssh_and_no_secret_crosses(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    """Attack case 41, the part about add."""
    assert await admit() == "cedar: it is now node 2 of this cluster."
    lacks_criu = find_criu(there.env) is None
    assert ("cedar: it has no CRIU, so no job can come to it" in capsys.readouterr().err) is lacks_criu
    await mine.names("ash", "cedar")
    theirs = load_node_key(there.state)
    key = mine.node.state.cluster_key()
    assert key is not None
    crossed = there.crossed()
    assert theirs.id.encode() in crossed
    assert theirs.public in crossed  # in its signed entry
    for secret in (key.secret, theirs.secret, mine.node.state.key.secret):
        assert secret not in crossed
        assert secret.hex().encode() not in crossed
    assert not (there.state / CLUSTER_KEY).exists()
    async with await connect(there.socket) as client:
        view = await client.snapshot()
        assert {node.name for node in view.nodes} == {"ash", "cedar"}
    assert await admit() == "cedar: it is now node 2 of this cluster."  # once more: nothing changes
    assert [line["via"] for line in mine.audit() if line["event"] == "joined"] == ["ssh", "ssh"]


@pytest.mark.long
async def test_a_member_that_holds_no_key_admits_through_a_keyholder(
    ash: Engine, birch: Engine, there: There, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch)

    async def found() -> SocketClient:
        return await connect(birch.places.socket)

    monkeypatch.setattr(add, "connect_or_start", found)
    assert "node 3" in await admit()
    for engine in (ash, birch):
        await engine.names("ash", "birch", "cedar")


@pytest.mark.long
async def test_again_seats_a_node_anew_whose_membership_a_thief_froze(mine: Engine, there: There) -> None:
    await admit()
    view = await mine.names("ash", "cedar")
    cedar = next(node.id for node in view.nodes if node.name == "cedar")
    stolen = mine.node.state.cluster_key()
    assert stolen is not None
    await mine.client.rotate_key()
    right = (await mine.client.keys()).cluster
    thiefs = sign_turn(stolen, generate_cluster_key(), mine.node.state.roster.cluster, 1, time.time())
    await mine.node.calls.ask(cedar, messages.TakeEntries(b"", thiefs.raw), messages.Nothing, 5)
    await mine.until(lambda view: FROZEN in view.warnings)
    await mine.client.accept_key(right)
    with pytest.raises(UsageError, match="two new cluster keys"):
        await admit()
    assert await admit(again=True) == "cedar: it is now node 2 of this cluster."
    await mine.names("ash", "cedar")
    async with await connect(there.socket) as client:
        keys = await client.keys()
        assert (keys.turns, keys.cluster) == ((), right)
        assert FROZEN not in (await client.snapshot()).warnings
    await seen(mine, lambda: not mine.node.state.roster.open)


@pytest.mark.long
async def test_a_machine_in_another_cluster_is_left_alone_unless_again(
    mine: Engine, there: There, birch: Engine
) -> None:
    await asyncio.to_thread(begin, there)
    async with await connect(there.socket) as client:
        await client.join(await birch.client.invite())
    with pytest.raises(UsageError, match="in a cluster with 1 other node"):
        await admit()
    assert [node.name for node in (await mine.client.snapshot()).nodes] == ["ash"]  # nothing half done here either
    await birch.names("birch", "cedar")
    assert "node 2" in await admit(again=True)
    await mine.names("ash", "cedar")


@pytest.mark.long
async def test_of_two_people_who_add_it_to_their_clusters_at_once_one_has_it(
    ash: Engine, birch: Engine, there: There
) -> None:
    await asyncio.to_thread(begin, there)

    async def bring(engine: Engine) -> str:
        return await ssh_join.bring_in(
            engine.client, "cedar", again=False, look=False, program=OMVIEW, say=lambda _: None, alone=True
        )

    answers = await asyncio.gather(bring(ash), bring(birch), return_exceptions=True)
    refused = [answer for answer in answers if isinstance(answer, UsageError)]
    assert len(refused) == 1, answers
    assert "in a cluster with 1 other node" in refused[0].text
    winner, loser = (ash, birch) if answers[1] is refused[0] else (birch, ash)
    await winner.names(winner.node.info.name, "cedar")
    assert [node.name for node in (await loser.client.snapshot()).nodes] == [loser.node.info.name]


@pytest.mark.long
async def test_of_two_seats_at_once_one_is_taken(ash: Engine, birch: Engine, cedar: Engine) -> None:
    seats = [await engine.client.admit_key(cedar.node.me) for engine in (ash, birch)]
    answers = await asyncio.gather(*(cedar.client.take_seat(*seat) for seat in seats), return_exceptions=True)
    assert [type(answer) for answer in answers].count(UsageError) == 1, answers


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "who", "sentence"),
    [
        (OMVIEW, "other", "ssh could not log in to cedar: .*Permission denied"),
        ("no-such-omview", "me", "omview was not found on cedar"),
        ("echo", "me", "cedar reported an error"),
        ("yes", "me", "is not omview, or another version"),
    ],
)
async def test_what_fails_is_one_sentence_and_admits_nobody(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch, program: str, who: str, sentence: str
) -> None:
    monkeypatch.setenv("WHO", who)
    with pytest.raises(OmError, match=sentence):
        await admit(program=program)
    assert len(mine.node.state.roster) == 1


@pytest.mark.long
def test_who_has_other_numbers_there_hears_it_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1001)
    monkeypatch.setattr("os.getegid", lambda: 1001)
    said: list[str] = []
    ssh_join._compare(1001, 1001, said.append)
    assert said == []
    ssh_join._compare(1002, 1001, said.append)
    assert said[0].startswith("your programs cannot move there: you are user 1002, group 1001 there")


async def test_this_machine_itself_is_not_admitted(mine: Engine) -> None:
    with pytest.raises(UsageError, match="this machine"):
        await mine.client.admit_key(mine.node.state.key.id)
    for word in ("", "x" * 64, "A" * 64):
        with pytest.raises(UsageError, match="public key"):
            await mine.client.admit_key(word)
    with pytest.raises(OmError):
        await mine.client.take_seat(b"OMVBUND1" + bytes(300), "f" * 64, ())


async def test_the_name_by_which_a_machine_was_added_names_its_node(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    key = birch.node.context.me
    for name in ("big", "10.1.2.3", "birch.lab.example"):
        assert await keep_name(ash.client, key, name) == " Its own name is birch; commands take both."
        assert find_node(await ash.client.snapshot(), name).id == ash.node.context.cluster.find(name) == key
    assert "only big" in ash.node.jobs.job_settings.wishes(("only", "big")).words
    for name in ("ash", "home"):
        assert await keep_name(ash.client, key, name) == " In commands, call it birch."
    await birch.again()
    assert birch.node.context.cluster.find("big") == key
