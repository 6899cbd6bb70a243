"""The manual's links lead somewhere, and it quotes messages that omview really prints."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from omview.cli.help_pages import anchor, pages
from tests.support.transcript import matches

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
    page = (ROOT / "docs/reference/messages.md").read_text("utf-8")
    cells = re.findall(r"^\| (`.*?) \|", page, re.MULTILINE)
    fragments = [part.strip() for cell in cells for quote in cell.split("`")[1::2] for part in quote.split("…")]
    source = "\n".join(text for path in ROOT.glob("omcore/**/*.py") for text in strings(path))
    assert fragments
    assert [fragment for fragment in fragments if fragment not in source] == []


def test_every_page_is_in_the_index_under_a_name_of_its_own():
    listed = set(re.findall(r"([\w-]+)\.md\)", pages()["index"] + pages()["behaviour"]))
    assert sorted(listed | {"index"}) == sorted(path.stem for path in ROOT.glob("docs/**/*.md"))


def test_every_link_leads_to_a_file_and_to_one_heading():
    broken = []
    for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")):
        for name, wanted in re.findall(r"\]\(([\w./-]*)(?:#([^)]+))?\)", page.read_text("utf-8")):
            target = page.parent / name if name else page
            text = target.read_text("utf-8") if wanted and target.exists() else ""
            anchors = [anchor(heading) for heading in re.findall(r"^#+ (.*)", text, re.MULTILINE)]
            anchors += re.findall(r'<a id="([\w-]+)">', text)
            if not target.exists() or (wanted and anchors.count(wanted) != 1):
                broken.append(f"{page.name}: {name}#{wanted}")
    assert broken == []


def test_every_page_that_the_code_names_exists():
    code = (path for top in ("omcore", "omview", "tests", "tools") for path in ROOT.glob(f"{top}/**/*.py"))
    named = {name for path in code for name in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text("utf-8"))}
    assert [name for name in named if not (ROOT / name).exists()] == []


@pytest.mark.parametrize(
    ("shown", "printed", "same"),
    [
        ("frozen 0.47 s …", "frozen  1.2 s (forecast 0.3 s)", True),
        ("38/40 done", "37/40 done", False),
        ("node2", "node1", False),
        ("", "a warning", False),
        ("a\n…\nb", "a\nx\ny\nb", True),
        ("ON  MEM\nnode2  2M", "ON MEM\nnode2 548K", True),
        ("ON  MEM\nnode2  2M", "ON MEM\nnode1 2M", False),
    ],
)
def test_a_transcript_may_differ_only_in_measurements(shown, printed, same):
    assert matches(shown, printed) == same
