"""`omview remove` through a real sshd: guests leave, own jobs come home, the node leaves, its engine ends."""

from __future__ import annotations

import asyncio

import pytest

from omcore.client import SocketClient, connect
from omcore.common.paths import find_paths
from omcore.errors import EngineUnreachable, OmError, UsageError
from omcore.types import JobState
from omview.cli import remove
from tests.support.addkit import MARKS, OMVIEW, There, admit, begin
from tests.support.engines.kit import Engine, attached, spec

pytestmark = [pytest.mark.io, *MARKS]


@pytest.fixture
def removing(mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch) -> Engine:
    """Ash, as the engine that `omview remove` finds here; cedar has a CRIU."""

    async def found() -> SocketClient:
        return await connect(mine.places.socket)

    monkeypatch.setattr(remove, "connect", found)
    (there.place / "data/omview").mkdir(parents=True)
    (there.place / "data/omview/criu").symlink_to(find_paths().criu)
    return mine


async def go(anyway: bool = False, yes: bool = True) -> str:
    return await remove._remove("cedar", anyway, yes, OMVIEW)


async def alone(engine: Engine) -> None:
    await engine.until(lambda view: len(view.nodes) == 1)


async def test_a_node_without_jobs_leaves_and_its_engine_ends(removing: Engine, there: There) -> None:
    await admit()
    said = await go()
    assert said.startswith("cedar: it has left, and its engine has ended. Still there: omview and its settings, in ")
    await alone(removing)
    with pytest.raises(EngineUnreachable):
        await connect(there.socket)
    with pytest.raises(UsageError, match="cedar is not a node of this cluster"):
        await go()
    assert "node 3" in await admit()  # and it may come back, as a new one


async def test_nobody_said_yes(removing: Engine, there: There, monkeypatch: pytest.MonkeyPatch) -> None:
    await admit()
    asked: list[str] = []

    def no(question: str) -> bool:
        asked.append(question)
        return False

    monkeypatch.setattr(remove, "confirmed", no)
    with pytest.raises(UsageError, match="cedar was not removed: not confirmed"):
        await go(yes=False)
    assert asked == ["cedar's keys will be deleted, and its engine stopped. Remove cedar?"]
    await removing.names("ash", "cedar")


async def test_guests_go_first_and_what_cannot_go_keeps_the_node(removing: Engine, there: There) -> None:
    await asyncio.to_thread(begin, there)
    await admit()
    stream = removing.client.run(spec("/bin/sleep", "1000", on="cedar", detach=True))
    guest = await attached(stream)
    await removing.until(lambda view: any(job.id == guest and job.node == 2 for job in view.jobs))
    await removing.client.lock(guest, True)
    with pytest.raises(UsageError, match="cedar was not removed: .* cannot be moved"):
        await go()
    view = await removing.names("ash", "cedar")
    assert [job.node for job in view.jobs] == [2]
    await removing.until(lambda view: not any(node.info.settings.isolated for node in view.nodes))
    await removing.client.lock(guest, False)
    await go()
    await alone(removing)
    view = await removing.until(lambda view: all(job.node == 1 for job in view.jobs))
    assert [(job.id, job.state) for job in view.jobs] == [(guest, JobState.RUNNING)]
    await admit()  # and when it comes back it takes part
    view = await removing.names("ash", "cedar")
    assert not any(node.info.settings.isolated for node in view.nodes)


@pytest.mark.parametrize(
    ("program", "sentence"),
    [("no-such-omview", "omview was not found on cedar"), ("yes", "is not omview"), ("echo", "reported an error")],
)
async def test_what_fails_is_one_sentence_and_removes_nobody(
    removing: Engine, there: There, program: str, sentence: str
) -> None:
    with pytest.raises(OmError, match=sentence):
        await remove._remove("cedar", False, True, program)
    assert len(removing.node.state.roster) == 1
