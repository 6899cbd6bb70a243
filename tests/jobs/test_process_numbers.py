"""The process numbers of jobs: their own, for programs name their files in /tmp after them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from tests.support.engines.commands import each, run
from tests.support.engines.kit import Engine
from tests.support.pods.kit import CRIU
from tests.support.scenes.podrootless import numbered

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def test_scripts_side_by_side_that_name_files_after_their_process_keep_their_data(
    ash: Engine, capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    script = (
        f"cd {tmp_path}; echo %d > x.$$; echo >> up; while test $(wc -l < up) -lt 6; do sleep 0.01; done;"
        " echo %d $(cat x.$$)"
    )
    await run(ash, each([script % (n, n) for n in range(6)], at_once=6))
    assert sorted(capfd.readouterr().out.splitlines()) == [f"{n} {n}" for n in range(6)]


@pytest.mark.skipif(CRIU is None, reason="no CRIU")
async def test_a_job_goes_on_counting_where_it_was_after_a_move() -> None:
    await numbered()
