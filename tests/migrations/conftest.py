"""The files that each release has really written."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

STATES = Path(__file__).parents[1] / "released"


@pytest.fixture
def state_of(tmp_path):
    """Unpack the state directory of the first node of a release."""

    def unpack(release):
        with tarfile.open(STATES / f"state-{release}.tar.xz") as archive:
            for member in archive:
                if member.isfile() and member.name.startswith("./node1/"):
                    (path := tmp_path / member.name).parent.mkdir(0o700, parents=True, exist_ok=True)
                    path.write_bytes(archive.extractfile(member).read())
                    path.chmod(0o600)
        return tmp_path / "node1"

    return unpack
