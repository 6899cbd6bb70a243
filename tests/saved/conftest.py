from pathlib import Path

import pytest

from omcore.checkpoints.saved import tmp_files
from omcore.pods.shim.scratch.files import PLACES
from tests.io.enginekit import ash, birch, root
from tests.recovery.kit import work

__all__ = ["ash", "birch", "root", "work"]


@pytest.fixture(autouse=True)
def _without_files_of_other_tests(monkeypatch):
    """Those run beside these as the same user, and their new files would be saved too."""

    def choose(job, real=tmp_files.choose):
        left_out, size = real(job)
        tops = (top for place in PLACES for top in Path(place).iterdir())
        return [*left_out, *(str(top) for top in tops if not top.name.startswith("of-saved-"))], size

    monkeypatch.setattr(tmp_files, "choose", choose)
