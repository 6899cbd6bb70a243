"""A conda environment with numpy and Snakemake, made here and brought to the machines."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tools.machines.installed import PROJECT, ROOT, SUPPLIES

SUPPLIED, PREFIX = f"{SUPPLIES}/conda", "/home/ana/sim"
"""Where a new machine has it, and the path that it was made for."""


def supply() -> None:
    """Put it among the files of new machines.  Without micromamba, only the scenes that need it fail."""
    folder = Path(f"{ROOT}{SUPPLIED}")
    if (folder / "complete").exists() or not shutil.which("micromamba"):
        return
    shutil.rmtree(folder, ignore_errors=True)
    create = ["micromamba", "create", "-qy", "--always-copy", "-c", "conda-forge", "--relocate-prefix", PREFIX]
    subprocess.run([*create, "--no-pyc", "-p", folder, "python=3.13"], check=True)
    clients = [line for line in (PROJECT / "tests/slurm/clients.txt").read_text().split() if "snakemake" in line]
    install = [sys.executable, "-m", "uv", "pip", "install", "-q", "--link-mode=copy"]
    subprocess.run([*install, "--python", folder / "bin/python", "numpy", *clients], check=True)
    subprocess.run([folder / "bin/python", "-m", "compileall", "-qq", folder / "lib/python3.13"], check=False)
    (folder / "complete").touch()
