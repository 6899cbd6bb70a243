"""omview on the machines, which reach no package registry: with what it stands on, for their Python, and our CRIU."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

from omcore.paths import find_paths
from tools.machines.qemu import PLACE, Machine

PYTHON = "3.13"  # of Debian 13
PROJECT = Path(__file__).resolve().parents[2]
_PLATFORMS = ("manylinux_2_34_x86_64", "manylinux_2_28_x86_64", "manylinux_2_17_x86_64", "manylinux2014_x86_64")


@cache
def package() -> Path:
    """A folder with omview as it is now, and all packages it needs; those are fetched once."""
    site = PLACE / "packages"
    pip = [sys.executable, "-m", "pip", "install", "-qq", "--disable-pip-version-check", "--no-compile"]
    pip.append(f"--target={site}")
    if not (site / "textual").exists():
        shutil.rmtree(site, ignore_errors=True)
        kind = [f"--python-version={PYTHON}", "--only-binary=:all:", *(f"--platform={name}" for name in _PLATFORMS)]
        with open(PROJECT / "pyproject.toml", "rb") as file:
            needs: list[str] = tomllib.load(file)["project"]["dependencies"]
        subprocess.run([*pip, *kind, *needs], check=True)
    for older in site.glob("omview-*.dist-info"):
        shutil.rmtree(older)
    subprocess.run([*pip, "--no-deps", "--upgrade", PROJECT], check=True)
    return site


def install(machine: Machine, folder: str, user: str = "ana") -> None:
    """Put omview into this folder there, as README's `make venv criu` does; `folder`/bin/omview is the program."""
    machine.push(package(), find_paths().criu, user=user)
    criu = "/var/cache/omview" if user == "root" else "~/.local/share/omview"
    program = "import sys\\nfrom omview.__main__ import main\\nsys.exit(main())"
    machine.run(
        f"set -e; python3 -m venv --without-pip {folder}; mv packages/* {folder}/lib/python{PYTHON}/site-packages; "
        f"rmdir packages; mkdir -p {criu}; rm -rf {criu}/criu; mv criu {criu}; "
        f"{folder}/bin/python -m compileall -qq {folder}/lib/python{PYTHON}/site-packages/om*; "
        f"printf '#!%s\\n{program}\\n' $(echo {folder})/bin/python >{folder}/bin/omview; chmod 755 {folder}/bin/omview",
        user,
    )
