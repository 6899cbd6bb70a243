"""Tests share code only through kits."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
IMPORT = re.compile(r"^ *(?:from (?:tests|\.)[\w.]* import (?:\([^)]*|[\w, ]*)|import tests[\w.]*)", re.MULTILINE)


def imported_tests(source: str) -> list[str]:
    return re.findall(r"\b(?:test_\w+|conftest)\b", " ".join(IMPORT.findall(source)))


def test_nothing_imports_a_test_module_or_a_conftest():
    paths = (*ROOT.glob("tests/**/*.py"), *ROOT.glob("tools/**/*.py"))
    assert {path: found for path in paths if (found := imported_tests(path.read_text()))} == {}


@pytest.mark.parametrize(
    "source",
    ["import tests.a.test_b", "from tests.a import (\n    kit,\n    test_b,\n)", "    from .conftest import c"],
)
def test_each_form_of_import_is_found(source):
    assert imported_tests(source)
