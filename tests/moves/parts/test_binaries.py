"""The committed binaries are what their C sources compile to."""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
BUILT_WITH = {"gcc": "(Debian 12.2.0-14", "ld": "(GNU Binutils for Debian) 2.40"}


def require_recorded_tools(machine):
    for name, version in BUILT_WITH.items():
        tool = f"{machine}-linux-gnu-{name}"
        if not shutil.which(tool) or version not in subprocess.check_output([tool, "--version"], text=True):
            pytest.skip(f"the binaries were built with the {tool} of Debian 12")
    words = [f"{machine}-linux-gnu-gcc", "-E", "-include", "sys/syscall.h", "-"]
    if subprocess.run(words, input=b"", capture_output=True).returncode:
        pytest.skip(f"no C headers for {machine}")


@pytest.mark.slow
def test_a_rebuild_gives_the_same_bytes(tmp_path):
    for machine in ("x86_64", "aarch64"):
        require_recorded_tools(machine)
    subprocess.run([ROOT / "tools/setup/deputy.sh", tmp_path], check=True)
    places = dict.fromkeys(("deputy-x86_64", "deputy-aarch64", "wrappers-x86_64"), "omcore/moves/parts")
    places["clocks-x86_64"] = "omcore/capture/kinds/time/cpu"
    for name, place in places.items():
        same = (tmp_path / name).read_bytes() == (ROOT / place / name).read_bytes()
        assert same, f"{name} differs from its source: make deputy"
