"""Runs scenes as an ordinary user, from a copy of the sources."""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import msgspec
import pytest

from omcore.common.paths import find_paths
from omcore.host.criu import find_criu
from tests.support.common_python import COMMON_PYTHON, NEEDS_COMMON_PYTHON

ROOT = Path(__file__).parents[3]
UID = "61234"  # nobody's: a number is all that the kernel asks for


AS_USER = [
    pytest.mark.criu,
    pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this"),
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    NEEDS_COMMON_PYTHON,
]


@functools.cache
def readable_copy() -> tuple[Path, str]:
    """A copy of the sources that every user can read, and the CRIU for it."""
    place = Path(tempfile.mkdtemp(prefix="omview-rootless-", dir="/dev/shm"))
    libraries = Path(msgspec.__file__).parents[1]
    for origin in (ROOT / "omcore", libraries / "msgspec", libraries / "cryptography"):
        shutil.copytree(origin, place / origin.name)  # with the bytecode: compiling takes most of a shim's start
    shutil.copy(next(libraries.glob("_cffi_backend.*")), place)
    shutil.copytree(ROOT / "tests", place / "tests", ignore=shutil.ignore_patterns("__pycache__", "__snapshots__"))
    criu = os.environ.get("OMVIEW_CRIU", "")
    if not criu and find_paths().criu.is_dir():  # root's own, which nobody else can read
        criu = str(shutil.copytree(find_paths().criu, place / "criu", symlinks=True))
    subprocess.run(["chmod", "-R", "a+rX", str(place)], check=True)
    return place, criu


def run_as_user(module: str, scenario: str, uid: str = UID, machine: str = "") -> None:
    """Run a scenario of a module in `scenes/` as an ordinary user.

    `machine` is a script that root runs first, in mount and PID namespaces that end with the scenario.
    """
    place, criu = readable_copy()
    apart = ["unshare", "--mount-proc", "--pid", "--fork", "--kill-child", "sh", "-ec", f'({machine}); "$@"', "-"]
    become = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "--bounding-set=-all", "--inh-caps=-all"]
    done = subprocess.run(
        [
            *(apart if machine else []),
            *(become if int(uid) else []),
            COMMON_PYTHON,
            "-m",
            f"tests.support.scenes.{module}",
            scenario,
        ],
        cwd=place,
        env={"PATH": "/usr/bin:/bin", "HOME": "/", "OMVIEW_CRIU": criu},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
