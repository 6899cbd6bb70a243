"""`omview add` brings CRIU to a machine that has none, through a real sshd: one that runs, or none at all."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.host.criu import find_criu
from omcore.host.private_criu import MINIMUM, prefix_version
from omcore.setup.remote import bring_criu
from omcore.setup.remote.bring_criu import Parcel
from tests.support.addkit import MARKS, OMVIEW, There, admit, begin
from tests.support.engines.kit import Engine
from tests.support.fake_criu import fake_prefix

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    *MARKS,
    pytest.mark.criu,
    pytest.mark.skipif(prefix_version(find_paths().criu) < MINIMUM, reason="this user has no CRIU of his own"),
]
DONE = "cedar: it is now node 2 of this cluster."
LACKS = "it has no CRIU, so no job can come to it"


@pytest.fixture(autouse=True)
def _same_omview(there: There) -> None:
    """The other machine has omview, and no CRIU."""
    (there.place / "tools/omview").symlink_to(OMVIEW)
    if find_criu(there.env) is not None:
        pytest.skip("the system has a CRIU, so every machine here has one")


def left(there: There) -> set[str]:
    """What lies where CRIU would."""
    data = find_paths(there.env).data
    return {path.name for path in data.iterdir()} if data.exists() else set()


async def test_a_machine_without_criu_gets_one_that_runs_and_once(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await admit(program=None) == DONE
    told = capsys.readouterr().err
    assert "cedar: bringing CRIU 4." in told
    assert LACKS not in told
    assert prefix_version(find_paths(there.env).criu) >= MINIMUM
    assert left(there) == {"criu", ".criu.lock"}
    await mine.until(lambda view: any(node.name == "cedar" and node.info.criu >= MINIMUM for node in view.nodes))
    crossed = len(there.crossed())
    assert await admit(program=None) == DONE
    assert len(there.crossed()) - crossed < 100_000
    assert "CRIU" not in capsys.readouterr().err


async def test_an_engine_that_runs_there_takes_it_up(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    await asyncio.to_thread(begin, there)
    assert await admit(program=None) == DONE
    assert LACKS not in capsys.readouterr().err
    await mine.until(lambda view: any(node.name == "cedar" and node.info.criu >= MINIMUM for node in view.nodes))


async def test_an_older_one_is_replaced_and_its_engine_says_so(mine: Engine, there: There) -> None:
    fake_prefix(find_paths(there.env).criu, "4.2")
    await asyncio.to_thread(begin, there)
    assert await admit(program=None) == DONE
    ours = prefix_version(find_paths().criu)
    assert prefix_version(find_paths(there.env).criu) == ours > (4, 2)
    await mine.until(lambda view: any(node.name == "cedar" and node.info.criu == ours for node in view.nodes))


async def test_a_damaged_one_is_refused_and_leaves_nothing(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(bring_criu, "pack", lambda: Parcel("4.2.1", bytes(3_000_000), "0" * 64))
    assert await admit(program=None) == DONE
    told = capsys.readouterr().err
    assert "cedar: CRIU could not be installed there: it arrived damaged" in told
    assert LACKS in told
    assert not left(there)


async def test_without_one_to_give_the_mirror_is_tried_there(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(bring_criu, "pack", lambda: None)
    assert await admit(program=None) == DONE
    told = capsys.readouterr().err
    assert "cedar: CRIU could not be installed there: file:/none/dists/forky/InRelease could not be" in told
    assert LACKS in told
    assert left(there) == {".criu.lock"}


async def test_this_machine_gets_its_own_first_and_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.delenv("OMVIEW_CRIU", raising=False)
    fetched: list[Path] = []
    monkeypatch.setattr(bring_criu, "get_criu", fetched.append)
    supply = bring_criu.Supply()
    await asyncio.gather(supply.stock(print), supply.stock(print))
    assert fetched == [tmp_path / "omview/criu"]
