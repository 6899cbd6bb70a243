"""A move that fails for a file is tried again where files are shipped, whoever asked for it."""

from pathlib import Path

import pytest

from omcore.errors import OTHER_FILES, MigrationError
from omcore.pods.control.pod import Pod
from omcore.protocol.requests import Migrate
from omcore.types import Files
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.long, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize("files", ["ship", "check"])
async def test_a_file_that_is_missing_at_the_restore(
    ash: Engine, birch: Engine, files: Files, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    file = tmp_path / "open"
    job = await attached(ash.client.run(spec("sh", "-c", f"exec sleep 600 3>{file}", detach=True)))
    await until(file.exists)

    async def without_it(pod: Pod, images: Path, seconds: float, *more: bool) -> float:
        monkeypatch.undo()
        away = file.rename(tmp_path / "away")
        try:
            return await pod.restore(images, seconds)
        finally:
            away.rename(file)

    monkeypatch.setattr(Pod, "restore", without_it)
    migrator = ash.node.jobs.migrator
    if files == "ship":
        assert (await migrator.migrate(Migrate(job, "birch", files=files), "drain")).ok
    else:
        with pytest.raises(MigrationError) as failed:
            await migrator.migrate(Migrate(job, "birch", files=files), "drain")
        assert failed.value.code == OTHER_FILES
    assert len(migrator.moves(0.0)) == (2 if files == "ship" else 1)
