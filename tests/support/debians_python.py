"""The system's Python, which has the scientific libraries that the project's own lacks."""

import shutil
import subprocess

import pytest

DEBIANS = "/usr/bin/python3"


def needs(*modules):
    if (
        not shutil.which(DEBIANS)
        or subprocess.run([DEBIANS, "-c", f"import {','.join(modules)}"], check=False).returncode
    ):
        pytest.skip(f"{DEBIANS} lacks {' or '.join(modules)}")
