"""omview on the machines.  They reach no package registry, so its dependencies and CRIU are brought to them."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from omcore.paths import find_paths
from tools.machines.qemu import PLACE, SUITE, Machine

PYTHON = "3.13"  # of Debian 13
PROJECT = Path(__file__).resolve().parents[2]
FOLDER, SUPPLIES = "/opt/omview", "/opt/supplies"
PROGRAM = f"{FOLDER}/bin/omview"
"""Root's installation.  It is in nobody's PATH, so `omview add` does not find it."""
ROOT = PLACE / SUITE / "root"
CLONE, WHEELS, CRIU = (Path(f"{ROOT}{SUPPLIES}/{name}") for name in ("clone", "wheels", "criu"))
_PLATFORMS = ("manylinux_2_34_x86_64", "manylinux_2_28_x86_64", "manylinux_2_17_x86_64", "manylinux2014_x86_64")


def package() -> None:
    """Make the disk of new machines: with a clone and its uncommitted changes, wheels, CRIU and root's installation."""
    for folder in (CLONE, CRIU, f"{ROOT}{FOLDER}"):
        shutil.rmtree(folder, ignore_errors=True)
    subprocess.run(["git", "clone", "-q", "--depth=1", PROJECT.as_uri(), CLONE], check=True)
    if changes := subprocess.check_output(["git", "diff", "--binary", "HEAD"], cwd=PROJECT):
        subprocess.run(["git", "apply"], input=changes, cwd=CLONE, check=True)
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))
    needs, builders = project["project"]["dependencies"], project["build-system"]["requires"]
    pip = [sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check"]
    kind = [f"--python-version={PYTHON}", "--only-binary=:all:", *(f"--platform={name}" for name in _PLATFORMS)]
    subprocess.run([*pip, "download", f"--dest={WHEELS}", *kind, *needs, *builders, "pip"], check=True)
    shutil.copytree(find_paths().criu, CRIU, symlinks=True)
    _install(pip, ["--no-index", f"--find-links={WHEELS}", *kind, *needs])
    (disk := PLACE / SUITE / "disk").unlink(missing_ok=True)
    disk.touch()
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-L", "root", "-d", ROOT, disk, "6G"], check=True)


def _install(pip: list[str], dependencies: list[str]) -> None:
    """Install and compile here, where that is not emulated."""
    python, site = ["chroot", str(ROOT), "/usr/bin/python3", "-Im"], f"{FOLDER}/lib/python{PYTHON}/site-packages"
    subprocess.run([*python, "venv", "--without-pip", FOLDER], check=True)
    for words in (dependencies, ["--no-deps", "--upgrade", str(PROJECT)]):
        subprocess.run([*pip, "install", "--no-compile", f"--target={ROOT}{site}", *words], check=True)
    subprocess.run([*python, "compileall", "-q", site], check=True)
    program = Path(f"{ROOT}{PROGRAM}")
    program.write_text(f"#!{FOLDER}/bin/python\nfrom omview.__main__ import main\nmain()\n")
    program.chmod(0o755)


def give_clone(machine: Machine, home: str) -> None:
    """Put the clone and CRIU into a home on this machine's own disk, and point its user's pip at the wheels."""
    machine.run(
        f"set -e; cd {home}; rm -rf clone .local/share/omview/criu; mkdir -p .local/{{bin,share/omview}} .config/pip; "
        f"cp -a /etc/skel/.profile {SUPPLIES}/clone .; cp -a {SUPPLIES}/criu .local/share/omview; "
        f"printf '%s\\n' '[global]' no-index=yes find-links={SUPPLIES}/wheels compile=no >.config/pip/pip.conf; "
        "chown -hR --reference=. .",
        "root",
    )
