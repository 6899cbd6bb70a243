"""Another machine behind a real sshd on the loopback, with places of its own, and `omview add` that reaches it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY, find_paths
from omview.cli import add

SSHD = shutil.which("sshd", path="/usr/sbin:/usr/bin:/sbin")
OMVIEW = str(Path(sys.executable).parent / "omview")
PRIVSEP = Path("/run/sshd")

MARKS = [
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(SSHD is None or shutil.which("ssh") is None, reason="no sshd: make apt"),
    pytest.mark.xdist_group("sshd"),  # they share /run/sshd
]


@dataclass
class There:
    """The other machine: its environment, and what went over ssh in both directions."""

    place: Path
    env: dict[str, str]

    @property
    def socket(self) -> Path:
        return find_paths(self.env).socket

    @property
    def state(self) -> Path:
        return find_paths(self.env).state

    @property
    def releases(self) -> list[Path]:
        """What `omview add` installed there."""
        place = self.place / "data/omview/releases"
        return sorted(path for path in place.iterdir() if path.name != ".lock") if place.exists() else []

    @property
    def omview(self) -> Path:
        """The program that it put into the PATH there."""
        return self.place / ".local/bin/omview"

    def crossed(self) -> bytes:
        return (self.place / "to").read_bytes() + (self.place / "from").read_bytes()


def begin(there: There) -> None:
    """Its engine runs already."""
    subprocess.run([OMVIEW, "serve", "--daemon"], env=elsewhere(there.env), check=True, capture_output=True)


def elsewhere(env: dict[str, str]) -> dict[str, str]:
    """What a program of ours finds that plays one of the other machine."""
    return {**os.environ, **env, "PATH": os.environ["PATH"]}


async def admit(again: bool = False, program: str | None = OMVIEW, host: str = "cedar") -> str:
    return await add._add(host, again, False, program)
