"""How each measure is taken out of the nodes' copy of the source.

An engine needs long to restart under emulation.  So one changed copy serves for all measures: its functions first look
whether a file in /srv names theirs.  The cases that must pass run on an unchanged copy.
"""

from __future__ import annotations

import ast
import contextlib
from collections.abc import Iterator
from pathlib import Path

from tools.machines.qemu import Failed
from tools.processors.nodes import SHARED

CHANGES = (
    ("widening", "shim/processor/loader.py", "widen", "return"),
    ("conversion", "shim/processor/signal_frames.py", "convert", "return []"),
    ("image-check", "shim/processor/registers.py", "check_images", "return"),
    ("copy-check", "shim/processor/registers.py", "check_copy", "return"),
    ("catching", "shim/processor/instructions.py", "may_run_elsewhere", "return False"),
    ("rules", "host/processor/allowed_processors.py", "check", "return"),
    ("masking", "host/processor/past_processors.py", "hidden", "return 0"),
    ("tunable", "host/processor/environment.py", "_with_hwcaps", "return tunables"),
    ("no-xsavec", "host/processor/environment.py", "_with_hwcaps", "words = [w for w in words if w != '-XSAVEC']"),
)
"""A measure, its file in omcore, its function, and what that does first when the measure is removed."""


def make_removable(copy: Path) -> None:
    """Change a copy of the source, so that `removed` works on it."""
    for measure, file, name, statement in CHANGES:
        path = copy / "omcore" / file
        tree = ast.parse(path.read_text())
        found = [one for one in ast.walk(tree) if isinstance(one, ast.FunctionDef) and one.name == name]
        if len(found) != 1:
            raise Failed(f"{file} has {len(found)} functions named {name}")
        found[0].body[:0] = ast.parse(f"if __import__('os').path.exists('/srv/without-{measure}'): {statement}").body
        path.write_text(ast.unparse(tree))


@contextlib.contextmanager
def removed(measures: str) -> Iterator[None]:
    """Do without these measures, which have blanks between them."""
    try:
        for measure in measures.split():
            (SHARED / f"without-{measure}").touch()
        yield
    finally:
        for mark in SHARED.glob("without-*"):
            mark.unlink()
