"""What dies with the node lies on a tmpfs; what is not a job's business it does not see."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY, Paths, claimed_images
from omcore.config import Config
from omcore.protocol import requests
from tests.support.engines.kit import Engine, attached, ended, pair, spec
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def test_records_lie_where_the_images_do_if_the_runtime_directory_is_on_a_disk(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omcore.jobs.store.is_tmpfs", lambda path: path.name != "run")
    engine = await Engine.start(root, "ash", "127.0.0.1")
    try:
        stream = engine.client.run(spec("sh", "-c", "read x; exit 3"))
        job = await attached(stream)
        assert (engine.places.images / "jobs" / job / "record").exists()
        assert not (engine.places.runtime / "jobs").exists()
        await engine.client.close()
        await engine.node.close()
        engine = await Engine.start(root, "ash", "127.0.0.1")  # and are found there again
        assert engine.node.jobs.homes[job].end is None
        again = engine.client.attach(requests.Attach(job, (0, 0, 0)))
        assert await attached(again) == job
        await engine.client.signal(job, 15)
        assert await ended(again) == -15
    finally:
        await engine.end()


@pytest.mark.criu
async def test_a_job_moves_after_the_image_directories_were_deleted(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit 3"))
    job = await attached(stream)
    for to in ("birch", "ash"):
        await until(lambda: not any(os.listdir(engine.places.images) for engine in (ash, birch)))
        for engine in (ash, birch):
            engine.places.images.rmdir()
        assert (await ash.client.migrate(job, to)).ok
        assert {engine.places.images.stat().st_mode & 0o777 for engine in (ash, birch)} == {0o700}
    stream.send(requests.Input(0, b"\n"))
    assert await ended(stream) == 3


@pytest.mark.skipif(os.geteuid() != 0, reason="it takes a second user")
async def test_a_deleted_image_directory_is_not_used_when_another_user_has_taken_its_name(root: Path) -> None:
    usual = root.with_name(f"{root.name}-images")
    places = Paths(root / "state", root / "run", root / "config.toml", root / "data", usual)
    engine = await Engine.of(places, Config(name="ash", listen=("127.0.0.1",), port=0))
    try:
        usual.rmdir()
        usual.mkdir(0o777)
        os.chown(usual, 61240, 61240)
        images = engine.node.jobs.jobs.images
        assert (images.stat().st_uid, images.stat().st_mode & 0o777) == (0, 0o700)
        assert engine.node.jobs.records.image_root == images == claimed_images(places)
    finally:
        await engine.end()
        shutil.rmtree(usual, ignore_errors=True)


async def test_the_images_stay_hidden_from_a_job_that_outlives_its_engine(ash: Engine) -> None:
    script = 'read x; [ -e "$1/secret" ] && exit 1; exit 3'
    job = await attached(ash.client.run(spec("sh", "-c", script, "sh", str(ash.places.images))))
    await ash.revive()
    (ash.places.images / "secret").touch()
    stream = ash.client.attach(requests.Attach(job, (0, 0, 0)))
    await attached(stream)
    stream.send(requests.Input(0, b"\n"))
    assert await ended(stream) == 3


async def test_a_job_sees_neither_socket_nor_images_nor_keys(ash: Engine) -> None:
    places = ash.places
    script = 'for place; do ls -A "$place"; done'
    stream = ash.client.run(spec("sh", "-c", script, "sh", *map(str, (places.state, places.runtime, places.images))))
    await attached(stream)
    text = b""
    async for item in stream:
        if isinstance(item, requests.Output):
            text += item.data
        elif isinstance(item, requests.JobEnded):
            assert (item.status, text) == (0, b"")
            return
