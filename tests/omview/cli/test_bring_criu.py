"""CRIU that goes along with `omview add`: packed once, taken in whole or not at all, never over a newer one."""

from __future__ import annotations

import asyncio
import hashlib
import io
import platform
import sys
import tarfile
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.host.private_criu import NoCriu, prefix_version
from omcore.setup.remote import bring_criu
from omcore.setup.remote.bring_criu import Parcel, Supply, pack, take
from tests.support.fake_criu import fake_prefix


@pytest.fixture
def parcel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Parcel:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "here"))
    fake_prefix(find_paths().criu, "4.2.1")
    licence = find_paths().criu / "root/usr/share/doc/criu/copyright"
    licence.parent.mkdir(parents=True)
    licence.write_text("GPL")
    packed = pack()
    assert packed is not None
    return packed


def test_what_was_packed_runs_elsewhere_with_its_licence(parcel: Parcel, tmp_path: Path) -> None:
    target = tmp_path / "there/criu"
    take(target, parcel.data, parcel.sha256)
    assert prefix_version(target) == (4, 2, 1)
    assert (target / "root/usr/share/doc/criu/copyright").read_text() == "GPL"
    assert {path.name for path in target.parent.iterdir()} == {"criu", ".criu.lock"}


@pytest.mark.parametrize(("before", "after"), [("3.17", (4, 2, 1)), ("4.3", (4, 3))])
def test_an_older_one_gives_way_and_a_newer_one_stays(
    parcel: Parcel, tmp_path: Path, before: str, after: tuple[int, ...]
) -> None:
    fake_prefix(tmp_path / "there/criu", before)
    take(tmp_path / "there/criu", parcel.data, parcel.sha256)
    assert prefix_version(tmp_path / "there/criu") == after


def test_a_damaged_one_and_one_that_does_not_run_leave_nothing(parcel: Parcel, tmp_path: Path) -> None:
    target = tmp_path / "there/criu"
    target.parent.mkdir()
    with pytest.raises(NoCriu, match="damaged"):
        take(target, parcel.data[:-1], parcel.sha256)
    empty = io.BytesIO()
    tarfile.open(fileobj=empty, mode="w:gz").close()
    (target.parent / ".criu-killed").mkdir()
    with pytest.raises(NoCriu, match="does not run"):
        take(target, empty.getvalue(), hashlib.sha256(empty.getvalue()).hexdigest())
    assert {path.name for path in target.parent.iterdir()} == {".criu.lock"}


def test_that_of_another_architecture_in_a_shared_home_stays(parcel: Parcel, tmp_path: Path) -> None:
    program = tmp_path / "there/criu/root/usr/sbin/criu"
    program.parent.mkdir(parents=True)
    head = bytearray(Path(sys.executable).read_bytes()[:64])
    head[18] ^= 1
    program.write_bytes(head)
    with pytest.raises(NoCriu, match="another architecture"):
        take(tmp_path / "there/criu", parcel.data, parcel.sha256)
    assert program.read_bytes() == head


async def test_for_many_machines_it_is_packed_once(parcel: Parcel, monkeypatch: pytest.MonkeyPatch) -> None:
    times: list[int] = []

    def packs() -> Parcel:
        times.append(1)
        return parcel

    monkeypatch.setattr(bring_criu, "pack", packs)
    supply = Supply()
    assert await supply.parcel("another") is None
    assert await asyncio.gather(*(supply.parcel(platform.machine()) for _ in range(8))) == [parcel] * 8
    assert times == [1]
