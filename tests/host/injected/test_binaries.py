"""The committed binaries are what their C sources compile to."""

import os
import subprocess

import pytest

from tests.support.fake_criu import fake_program
from tests.support.sources import ROOT

BUILD, COMMITTED = ROOT / "tools/setup/deputy.sh", ROOT / "omcore/host/injected"
OTHER_COMPILER = 3  # the script's exit status


def binaries(folder):
    return {path.name: path.read_bytes() for path in folder.glob("*64")}


@pytest.mark.slow
def test_a_rebuild_gives_the_same_bytes(tmp_path):
    done = subprocess.run([BUILD, tmp_path], capture_output=True, text=True)
    if done.returncode == OTHER_COMPILER and not os.environ.get("OMVIEW_TEST_MUST_REBUILD"):  # CI sets it
        pytest.skip(done.stderr)
    assert done.returncode == 0, done.stderr
    built, committed = binaries(tmp_path), binaries(COMMITTED)
    assert built.keys() == committed.keys() == {"deputy-x86_64", "deputy-aarch64", "wrappers-x86_64", "clocks-x86_64"}
    assert [name for name in built if built[name] != committed[name]] == [], "they differ from their C: make deputy"


def test_another_compiler_builds_nothing_and_the_right_one_is_named(tmp_path):
    fake_program(tmp_path / "bin", "x86_64-linux-gnu-gcc", "echo 'x86_64-linux-gnu-gcc (Debian 14.2.0-19) 14.2.0'")
    path = f"{tmp_path}/bin:{os.environ['PATH']}"
    done = subprocess.run([BUILD, tmp_path], env={"PATH": path}, capture_output=True, text=True)
    assert (done.returncode, "Debian 12" in done.stderr, binaries(tmp_path)) == (OTHER_COMPILER, True, {})
