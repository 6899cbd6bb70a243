"""Saved copies and offers between real engines: a broken peer's request is refused before anything is written."""

from __future__ import annotations

import functools
import hashlib
import os
from pathlib import Path
from typing import Any

import pytest

from omcore.errors import NotMovable, Refused, RemoteProtocolError, TransportError, UsageError
from omcore.moves.driver.files.offers import REMEMBERED
from omcore.moves.driver.files.saved_copies import COMING_MOST
from omcore.protocol.messages import (
    FilesDoor,
    FilesSent,
    Launch,
    Launched,
    Nothing,
    OfferHome,
    SendFiles,
    TakeFiles,
)
from omcore.transfer.stream import ImageReceiver, ImageSender, Ticket
from omcore.types import HomeDoor, JobId, ShippedFile, replace
from tests.support.engines.kit import Engine, meet, pair, spec
from tests.support.waiting import until

pytestmark = pytest.mark.io

JOB = JobId("5" * 32)
ENDPOINT = HomeDoor("127.0.0.1", 4711, b"d" * 16, b"k" * 32)
CONTENT = b"a program of another node"
TOOL = ShippedFile(
    "/opt/omview-test/tool",
    len(CONTENT),
    0o755,
    hashlib.blake2b(CONTENT, digest_size=28, person=b"omview-file").hexdigest(),
)


async def ask(one: Engine, other: Engine, question: object, kind: Any) -> Any:
    return await one.node.calls.ask(other.node.me, question, kind, 20.0, other.config.name)


def kept(engine: Engine) -> list[str]:
    """Names in an engine's store, of contents and of what is on its way."""
    directory = engine.places.state / "files"
    return sorted(name for _, folders, files in os.walk(directory) for name in (*folders, *files))


async def door(ash: Engine, birch: Engine, *files: ShippedFile, job: JobId = JOB) -> FilesDoor:
    answer: FilesDoor = await ask(ash, birch, TakeFiles(job, files, ("/",), ash.node.me), FilesDoor)
    return answer


async def send(root: Path, opened: FilesDoor, name: str, content: bytes, key: bytes = b"") -> None:
    """What a source does, with this content under that name."""
    (root / "content").write_bytes(content)
    secret = key or opened.key
    sender = ImageSender(str(root), opened.address, Ticket(secret[:16], secret[16:]))
    try:
        await sender.start()
        await sender.go([(name, "/content")])
        await sender.seal()
        await sender.delivered()
    finally:
        await sender.close()


@pytest.mark.parametrize(
    "trick",
    [
        {"path": "/opt/../etc/passwd"}, {"path": "opt"}, {"path": "/opt//x"}, {"path": "/opt\0/x"},
        {"digest": "../../" + "a" * 50}, {"digest": "A" * 56}, {"size": 10**15}, {"size": -1}, {"mode": 0o4755},
        {"path": "/run/tool"}, {"path": "/dev/shm/tool"}, {"path": "/proc/self/tool"}, {"path": "/etc"},
    ],
)  # fmt: skip
async def test_tricks_are_refused_before_anything_is_written(ash: Engine, birch: Engine, trick: dict[str, Any]) -> None:
    await pair(ash, birch)
    with pytest.raises((RemoteProtocolError, Refused)):
        await door(ash, birch, replace(TOOL, **trick))
    assert kept(birch) == []


async def test_nothing_comes_below_the_engines_own_directories(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    for place in (birch.places.state, birch.places.runtime, birch.places.images):
        with pytest.raises(Refused):
            await door(ash, birch, replace(TOOL, path=f"{place}/x"))
    assert kept(birch) == []


async def test_the_right_content_is_kept_and_asked_for_only_once(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    opened = await door(ash, birch, TOOL)
    assert opened.lacking == (TOOL.name,)
    await send(root, opened, TOOL.name, CONTENT)
    assert await door(ash, birch, TOOL) == FilesDoor()
    assert kept(birch) == [TOOL.name]


@pytest.mark.parametrize("content", [CONTENT[::-1], CONTENT[:-1], CONTENT + b"!", b""])
async def test_another_content_is_refused_and_nothing_stays(
    ash: Engine, birch: Engine, root: Path, content: bytes
) -> None:
    await pair(ash, birch)
    opened = await door(ash, birch, TOOL)
    try:
        await send(root, opened, TOOL.name, content)
    except TransportError:
        assert len(content) > len(CONTENT)  # already more than was agreed
    with pytest.raises(TransportError):
        await door(ash, birch, TOOL)
    assert kept(birch) == []


async def test_a_wrong_key_another_name_and_a_sender_that_never_comes(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    opened = await door(ash, birch, TOOL)
    with pytest.raises((TransportError, TimeoutError)):
        await send(root, opened, TOOL.name, CONTENT, key=opened.key[:16] + bytes(32))
    await send(root, opened, "x" + TOOL.name[1:], CONTENT)
    with pytest.raises(TransportError):
        await door(ash, birch, TOOL)
    assert kept(birch) == []
    monkeypatch.setattr("omcore.transfer.transfers.ImageReceiver", functools.partial(ImageReceiver, wait_s=1.0))
    await door(ash, birch, TOOL)  # and nobody calls: after that time, as a rule ten seconds, it is shut
    with pytest.raises(TransportError, match="no connection arrived"):
        await until_shut(ash, birch)
    assert kept(birch) == []


async def until_shut(ash: Engine, birch: Engine) -> None:
    while (await door(ash, birch, TOOL)).busy:
        pass


async def test_only_so_many_doors_and_none_where_no_files_are_taken(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    for number in range(COMING_MOST):
        await door(ash, birch, TOOL, job=JobId(f"{number:032x}"))
    with pytest.raises(Refused, match=str(COMING_MOST)):
        await door(ash, birch, TOOL, job=JobId("f" * 32))
    birch.node.context.config = replace_config(birch, keep_files_bytes=0)
    with pytest.raises(Refused, match="takes no saved copies"):
        await door(ash, birch, TOOL, job=JobId("e" * 32))
    assert [name for name in kept(birch) if name.endswith(".img")] == []


def replace_config(engine: Engine, **changes: Any) -> Any:
    import msgspec

    return msgspec.structs.replace(engine.config, **changes)


@pytest.mark.parametrize(
    "wrong", [{"token": b"short"}, {"port": 0}, {"port": 70_000}, {"door": b"x"}, {"key": b"x" * 31}]
)
async def test_a_door_that_is_none_is_refused(ash: Engine, birch: Engine, wrong: dict[str, Any]) -> None:
    await pair(ash, birch)
    token = wrong.pop("token", b"t" * 16)
    offer = OfferHome(JOB, token, replace(ENDPOINT, **wrong))
    with pytest.raises(RemoteProtocolError):
        await ask(ash, birch, offer, Nothing)


@pytest.mark.parametrize(("door", "error"), [(None, Refused), (replace(ENDPOINT, key=b"x"), RemoteProtocolError)])
async def test_a_job_that_wants_home_s_files_does_not_start_without_a_proper_door(ash, birch, door, error):
    await pair(ash, birch)
    launch = Launch(JOB, b"t" * 16, replace(spec("true"), files="home"), home=door)
    with pytest.raises(error, match="ome's files"):
        await ask(ash, birch, launch, Launched)
    assert not birch.node.jobs.copies


async def test_a_door_serves_only_the_job_and_the_move_that_name_it(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    await ask(ash, birch, OfferHome(JOB, b"t" * 16, ENDPOINT), Nothing)
    offers = birch.node.jobs.offers
    assert offers.offered(JOB, b"t" * 16).door == ENDPOINT
    assert "k" * 32 not in repr(ENDPOINT)
    for job, token in ((JobId("6" * 32), b"t" * 16), (JOB, b"u" * 16)):
        with pytest.raises(Refused):
            offers.offered(job, token)
    for number in range(REMEMBERED):
        await ask(ash, birch, OfferHome(JOB, b"%016d" % number, ENDPOINT), Nothing)
    with pytest.raises(Refused):
        offers.offered(JOB, b"t" * 16)


async def test_a_source_sends_only_the_copies_of_the_job_and_only_for_its_home(ash, birch, cedar):
    await meet(ash, birch, cedar)
    stream = ash.client.run(spec("sleep", "1000", on="birch", detach=True))
    job = (await anext(stream)).job
    await until(lambda: birch.node.jobs.copies[job].root_pid())
    order = SendFiles(job, (TOOL,), "127.0.0.1:9", bytes(48))
    with pytest.raises(UsageError, match="does not belong"):
        await ask(ash, birch, order, FilesSent)
    with pytest.raises(NotMovable):
        await ask(cedar, birch, order, FilesSent)
    await ash.client.signal(job, 9)
