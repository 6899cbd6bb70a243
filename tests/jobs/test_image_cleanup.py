"""Images go when no move is under way, when they are large, when they are late, and when the engine ends."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from omcore.jobs import image_cleanup
from omcore.jobs.image_cleanup import ImageCleanup


def images(place: Path, name: str, size: int = 10) -> Path:
    made = place / name
    made.mkdir()
    with open(made / "pages-1.img", "wb") as file:
        file.truncate(size)
    return made


async def gone(*paths: Path) -> None:
    async with asyncio.timeout(20):
        while True:
            if not any(path.exists() for path in paths):
                return
            await asyncio.sleep(0.01)


async def test_they_wait_for_the_end_of_the_burst(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_cleanup, "LONGEST_S", 1000.0)
    busy, asked = True, asyncio.Event()

    def is_busy() -> bool:
        asked.set()
        return busy

    tidy = ImageCleanup(is_busy)
    one, two = images(tmp_path, "one"), images(tmp_path, "two")
    tidy.remove(one)
    await asked.wait()
    tidy.remove(two)
    asked.clear()
    await asked.wait()
    assert one.exists()
    assert two.exists()
    busy = False
    await gone(one, two)
    await tidy.close()


async def test_large_ones_go_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_cleanup, "LONGEST_S", 1000.0)
    tidy = ImageCleanup(lambda: True)
    large = images(tmp_path, "large", image_cleanup.MOST_BYTES + 1)
    tidy.remove(large)
    await gone(large)
    await tidy.close()


async def test_nothing_waits_for_ever(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_cleanup, "LONGEST_S", 0.05)
    tidy = ImageCleanup(lambda: True)
    small = images(tmp_path, "small")
    tidy.remove(small)
    await gone(small)
    later = images(tmp_path, "later")
    tidy.remove(later)
    await gone(later)
    await tidy.close()


async def test_the_end_of_the_engine_leaves_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_cleanup, "LONGEST_S", 1000.0)
    tidy = ImageCleanup(lambda: True)
    small = images(tmp_path, "small")
    tidy.remove(small)
    tidy.remove(tmp_path / "never was")
    await tidy.close()
    assert not small.exists()
