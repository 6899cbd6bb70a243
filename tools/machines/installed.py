"""omview on the machines.  They reach no package registry, so its dependencies and CRIU are brought to them."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from omcore.paths import find_paths
from tools.machines.qemu import PLACE, Machine

PYTHON = "3.13"  # of Debian 13
PROJECT = Path(__file__).resolve().parents[2]
CLONE, WHEELS, PACKAGES = PLACE / "clone", PLACE / "wheels", PLACE / "packages"
_PLATFORMS = ("manylinux_2_34_x86_64", "manylinux_2_28_x86_64", "manylinux_2_17_x86_64", "manylinux2014_x86_64")
_OFTEN_LOADED = "{om*,click,msgspec,psutil,zmq,cryptography}"


def package() -> None:
    """Make a clone with uncommitted changes, the wheels that pip needs to install it, and a finished installation."""
    for folder in (CLONE, PACKAGES):
        shutil.rmtree(folder, ignore_errors=True)
    subprocess.run(["git", "clone", "-q", "--depth=1", PROJECT.as_uri(), CLONE], check=True)
    if changes := subprocess.check_output(["git", "diff", "--binary", "HEAD"], cwd=PROJECT):
        subprocess.run(["git", "apply"], input=changes, cwd=CLONE, check=True)
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))
    needs, builders = project["project"]["dependencies"], project["build-system"]["requires"]
    pip = [sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check"]
    kind = [f"--python-version={PYTHON}", "--only-binary=:all:", *(f"--platform={name}" for name in _PLATFORMS)]
    subprocess.run([*pip, "download", f"--dest={WHEELS}", *kind, *needs, *builders, "pip"], check=True)
    pip += ["install", "--no-compile", f"--target={PACKAGES}"]
    subprocess.run([*pip, "--no-index", f"--find-links={WHEELS}", *kind, *needs], check=True)
    subprocess.run([*pip, "--no-deps", "--upgrade", PROJECT], check=True)


def give_clone(machine: Machine, user: str) -> None:
    """Put the clone and CRIU into a user's home, and point her pip at the wheels."""
    machine.run("rm -rf clone .local/share/omview/criu; cp /etc/skel/.profile .", user)
    machine.push(CLONE, WHEELS, find_paths().criu, user=user)
    machine.run(
        "set -e; mkdir -p .local/{bin,share/omview} .config/pip; mv criu .local/share/omview; "
        "printf '%s\\n' '[global]' no-index=yes find-links=$HOME/wheels compile=no >.config/pip/pip.conf",
        user,
    )


def install(machine: Machine, folder: str) -> None:
    """Install omview as root for all users; `folder`/bin/omview is the program."""
    machine.push(PACKAGES, find_paths().criu, user="root")
    site, cache = f"{folder}/lib/python{PYTHON}/site-packages", "/var/cache/omview"
    program = "import sys\\nfrom omview.__main__ import main\\nsys.exit(main())"
    machine.run(
        f"set -e; python3 -m venv --without-pip {folder}; mv packages/* {site}; "
        f"rmdir packages; mkdir -p {cache}; rm -rf {cache}/criu; mv criu {cache}; "
        f"{folder}/bin/python -m compileall -qq {site}/{_OFTEN_LOADED}; "
        f"printf '#!{folder}/bin/python\\n{program}\\n' >{folder}/bin/omview; chmod 755 {folder}/bin/omview",
        "root",
    )
