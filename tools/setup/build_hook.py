"""Called by hatch in each build: writes `omcore/_version.py`, by which nodes tell two builds of one version apart."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

WRITTEN = "omcore/_version.py"


def checksum(root: Path) -> str:
    """Return eight hex digits for the code, which are the same in a clone, an archive and a source distribution."""
    total = hashlib.blake2b(digest_size=4)
    for path in sorted((*root.glob("omcore/**/*.py"), *root.glob("omview/**/*.py"))):
        if path != root / WRITTEN:
            data = path.read_bytes()
            total.update(f"{path.relative_to(root)}\0{len(data)}\0".encode() + data)
    return total.hexdigest()


class BuildHook(BuildHookInterface[Any]):
    """hatch finds this class by its base."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root)
        (root / WRITTEN).write_text(f'"""Written by the build."""\n\nBUILD = "{checksum(root)}"\n')
        build_data["artifacts"].append(WRITTEN)  # git ignores it, and so would hatch
