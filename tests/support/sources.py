"""The parsed sources of the product."""

from __future__ import annotations

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCES = sorted([*ROOT.glob("omcore/**/*.py"), *ROOT.glob("omview/**/*.py")])
TREES = {path.relative_to(ROOT).as_posix(): ast.parse(path.read_text(), str(path)) for path in SOURCES}
