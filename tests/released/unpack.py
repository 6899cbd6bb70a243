"""Another commit of omview, ready to run."""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from tests.support.python_builds import WITH_CALLS

ROOT = Path(__file__).parents[2]
RELEASES = "5f3bac1", "9fb4ecb", "e597673c", "1b011be7", "3f277366", "a43e4325"
FIRST, SECOND, THIRD, FOURTH, FIFTH, LATEST = RELEASES
LATEST_VERSION = "0.3.0"


def unpack(commit: str, place: Path, *more: str) -> tuple[str, ...] | None:
    """Unpack a commit beside our libraries; returns its `omview`, or None without the history of git.

    `more` names folders to unpack besides the product's.
    """
    if shutil.which("git") is None:
        return None
    packed = subprocess.run(["git", "-C", ROOT, "archive", commit, "omcore", "omview", *more], capture_output=True)
    if packed.returncode:
        return None
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    (packages,) = place.glob("lib/*/site-packages")
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    subprocess.run(["tar", "-xC", packages], input=packed.stdout, check=True)
    if commit == FIRST:  # it ran only on Pythons that have these
        with open(packages / "omcore/__init__.py", "a") as file:
            file.write(WITH_CALLS)
    if commit in (SECOND, THIRD, FOURTH):
        (packages / "omcore/_version.py").write_text(f'__version__ = version = "0.1.0+{commit}"')
    if commit in (FIFTH, LATEST):
        (packages / "omcore/_version.py").write_text(f'BUILD = "{commit}"')
    if commit == "HEAD":
        (packages / "omcore/_version.py").write_text('BUILD = "next"')
        with open(packages / "omcore/protocol/codec.py", "a") as file:
            file.write("PROTO += 1")
    return str(place / "bin/python"), "-P", "-m", "omview"
