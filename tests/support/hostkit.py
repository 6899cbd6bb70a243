"""Another machine for `omview --host`, reached through a fake ssh."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

OMVIEW = str(Path(sys.executable).parent / "omview")


SSH = """#!/bin/sh
while [ "$1" != -- ]; do
    echo "$1" >> {place}/options
    shift
done
echo "$2" >> {place}/hosts
{deed}
"""


@dataclass
class Remote:
    """Another machine, and the ssh that leads there."""

    place: Path
    here: dict[str, str]
    env: dict[str, str]

    def leads_to(self, deed: str) -> None:
        """What ssh does with its command, which is $3."""
        ssh = self.place / "bin/ssh"
        ssh.write_text(SSH.format(place=self.place, deed=deed))
        ssh.chmod(0o755)

    def omview(self, *words: str, host: str = "cedar") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [OMVIEW, "--host", host, *words],
            env=self.here,
            capture_output=True,
            timeout=60,
            check=False,
            stdin=subprocess.DEVNULL,
        )


def places(root: Path) -> dict[str, str]:
    for name in ("run", "state", "config/omview", "data"):
        (root / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    return {
        "HOME": str(root),
        "XDG_RUNTIME_DIR": str(root / "run"),
        "XDG_STATE_HOME": str(root / "state"),
        "XDG_CONFIG_HOME": str(root / "config"),
        "XDG_DATA_HOME": str(root / "data"),
    }
