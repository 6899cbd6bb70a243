"""Runs the generator of cases from a test."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.host.criu import find_criu
from tests.generated.as_user import ANY_USER


def generate(*words):
    if find_criu() is None:
        pytest.skip("no CRIU: make criu")
    command = [sys.executable, "-m", "tests.generated", *words]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    if "user namespaces" in done.stderr or "iproute2" in done.stderr:
        pytest.skip(done.stderr)
    return done.returncode, done.stdout + done.stderr


def being(who):
    if who == "root" and os.getuid():
        pytest.skip("needs root")
    return ("--user", ANY_USER) if who == "user" and not os.getuid() else ()
