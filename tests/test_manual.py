"""The troubleshooting page quotes messages that omview really prints."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]


def strings(path: Path) -> Iterator[str]:
    """Yield a module's string literals, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value


def test_every_quoted_message_is_in_the_source() -> None:
    page = (ROOT / "docs/troubleshooting.md").read_text("utf-8")
    cells = re.findall(r"^\| (`.*?) \|", page, re.MULTILINE)
    fragments = [part.strip() for cell in cells for quote in cell.split("`")[1::2] for part in quote.split("…")]
    source = "\n".join(text for path in ROOT.glob("omcore/**/*.py") for text in strings(path))
    assert fragments
    assert [fragment for fragment in fragments if fragment not in source] == []
