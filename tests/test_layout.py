"""Tests lie where their source lies, and share code only through kits."""

import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
WHOLE_PRODUCT = {"chaos", "e2e", "generated", "kernels", "kinds", "released", "slurm"}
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


def test_the_folders_are_those_of_the_source():
    folders = {path.parent.relative_to(ROOT / "tests") for path in ROOT.glob("tests/*/**/test_*.py")}
    of_omcore = [folder for folder in folders if folder.parts[0] not in {*WHOLE_PRODUCT, "omview", "tools"}]
    assert [folder for folder in of_omcore if not (ROOT / "omcore" / folder).is_dir()] == []


def test_the_map_shows_the_layers_of_the_contract():
    contract = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"][0]
    layers = []
    for line in (ROOT / "docs/design/architecture.md").read_text().split("```\n")[1].splitlines():
        name = line[2:].split()[0]
        layers.append(f"{layers.pop()} | {name}" if line[0] in "│└" else name)
    assert layers == contract["layers"]


def test_each_make_target_is_in_the_help_or_on_the_testing_page():
    without_help = re.findall(r"^([a-z-]+):[^#\n]*$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    on_page = re.findall(r"`make ([a-z-]+)", (ROOT / "docs/design/testing.md").read_text())
    assert set(without_help) - set(on_page) == {"compile-tests"}
