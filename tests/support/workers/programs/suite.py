"""Tests for pytest-xdist, each of which waits until its worker is on another node."""

import os
import subprocess

import pytest


@pytest.mark.parametrize("number", range(20))
def test_it_runs_elsewhere(number, tmp_path, capfd):
    with open(f"worker-{os.getpid()}", "w"):
        pass
    while not os.path.exists("/run/omview/shared"):
        pass
    (tmp_path / "file").write_text(str(number))
    subprocess.run(["cat", tmp_path / "file"], check=True)
    assert capfd.readouterr().out == str(number)
