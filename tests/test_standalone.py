"""The start of helper processes: which libraries they find, and whom they serve."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from omcore.common import bundled
from tests.support.sources import ROOT

PYTHON = os.path.realpath(sys.executable)  # without the libraries of the virtual environment
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
STARTS_A_HELPER = """
import subprocess
from omcore.host.forking.client import standalone
subprocess.run(standalone("shim.main"), env={}, check=True)
"""


def install(packages):
    """Install the little of omcore that starts a helper."""
    for name in "__init__ standalone common/bundled common/build common/faults common/missing_calls".split():
        (packages / f"omcore/{name}.py").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / f"omcore/{name}.py", packages / f"omcore/{name}.py")
    shutil.copy(ROOT / "omcore/common/libc.py", packages / "omcore/common")
    shutil.copytree(ROOT / "omcore/host/forking", packages / "omcore/host/forking")
    (packages / "omcore/shim").mkdir()
    (packages / "omcore/shim/main.py").write_text("import msgspec\ndef main(): print(msgspec.__path__[0])")
    return packages / "omcore"


@pytest.mark.parametrize("way", ["pip --user", "offline wheel", "PYTHONPATH"])
def test_a_helper_imports_the_msgspec_of_its_engine(tmp_path, way):
    packages = tmp_path / f"lib/python{VERSION}/site-packages"
    install(packages)
    libraries = {"pip --user": packages, "offline wheel": packages / bundled.NAME / VERSION}.get(way, tmp_path / "else")
    libraries.mkdir(parents=True, exist_ok=True)
    (libraries / "msgspec").symlink_to(Path(msgspec.__file__).parent)
    env = {"PYTHONUSERBASE": str(tmp_path), "PYTHONPATH": str(tmp_path / "else")}
    said = subprocess.check_output([PYTHON, "-P", "-c", STARTS_A_HELPER], env=env, text=True)
    assert said.strip() == str(libraries / "msgspec")


@pytest.mark.parametrize(
    ("update", "replaced"),
    [
        ("pass", False),
        ("(place / '_version.py').write_text('BUILD = \"new\"')", True),
        ("(place / '__init__.py').write_text('__version__ = \"9\"')", True),
        ("shutil.rmtree(place)", True),
    ],
    ids=["nothing", "another build", "another version", "removed"],
)
def test_a_process_notices_that_its_files_were_replaced(tmp_path, update, replaced):
    (install(tmp_path) / "_version.py").write_text('"""Written by the build."""\n\nBUILD = "old"\n')
    script = "import pathlib, shutil; from omcore.common.build import is_replaced; place = pathlib.Path('omcore')"
    words = [PYTHON, "-S", "-c", f"{script}; {update}; print(is_replaced())"]
    assert subprocess.check_output(words, cwd=tmp_path, text=True).strip() == str(replaced)
