"""Images on a disk: whole or refused, and nothing of them can be read without the key."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.errors import NotTrusted
from omcore.keys.vault import VAULT_KEY, load_images, store_images, vault_key

CANARY = b"a secret of the job"


@pytest.fixture
def images(tmp_path: Path) -> Path:
    made = tmp_path / "images"
    made.mkdir()
    (made / "pages-1.img").write_bytes(CANARY + os.urandom(3 << 20))
    (made / "empty.img").write_bytes(b"")
    (made / "relay.img").write_bytes(b"relay")
    (made / "dump.log").write_text("no image")
    return made


def test_what_is_put_away_comes_back_whole(tmp_path: Path, images: Path) -> None:
    key, file, back = vault_key(tmp_path), tmp_path / "parked", tmp_path / "back"
    assert vault_key(tmp_path) == key
    assert (tmp_path / VAULT_KEY).stat().st_mode & 0o777 == 0o600
    written = store_images(images, file, key, "job 2")
    assert (file.stat().st_size, file.stat().st_mode & 0o777) == (written, 0o600)
    assert CANARY not in file.read_bytes()
    back.mkdir()
    load_images(file, back, key, "job 2")
    assert {path.name for path in back.iterdir()} == {"pages-1.img", "empty.img", "relay.img"}
    for path in back.iterdir():
        assert path.read_bytes() == (images / path.name).read_bytes()


@pytest.mark.parametrize("at", [3, 10, 40, 100, -1])
def test_an_altered_byte_is_refused(tmp_path: Path, images: Path, at: int) -> None:
    key, file, back = vault_key(tmp_path), tmp_path / "parked", tmp_path / "back"
    store_images(images, file, key, "job 2")
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    file.write_bytes(data)
    back.mkdir()
    with pytest.raises(NotTrusted):
        load_images(file, back, key, "job 2")


def test_what_is_cut_short_or_anothers_is_refused(tmp_path: Path, images: Path) -> None:
    key, file = vault_key(tmp_path), tmp_path / "parked"
    store_images(images, file, key, "job 2")
    whole = file.read_bytes()
    short, half = whole[:-21], whole[: 1 << 20]
    tries = [(short, key, "job 2"), (half, key, "job 2"), (whole, key, "job 4"), (whole, bytes(32), "job 2")]
    for number, (data, used, whose) in enumerate(tries):
        (back := tmp_path / f"back{number}").mkdir()
        file.write_bytes(data)
        with pytest.raises(NotTrusted):
            load_images(file, back, used, whose)
