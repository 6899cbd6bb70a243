"""A pod's root is put together from two trees, also where one lacks a top directory of the other."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.io

SCRIPT = """
import os, sys
from omcore.host.linux import syscalls
from omcore.shim import mixed_root
syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
mixed_root.enter(syscalls.copy_mounts(sys.argv[1]), sys.argv[2].split(), sys.argv[3].split(), [], [])
for path in ("/only-home/file", "/link/file", "/var/file", "/usr/bin/env", "/var/lib"):
    print(int(os.path.exists(path)), end="")
"""


@pytest.mark.parametrize(
    ("at_home", "on_node", "found"),
    [
        ("/var", "/", "00110"),
        ("/only-home /link", "/", "11011"),
        ("/", "/proc", "11100"),
        ("/", "/proc /usr", "11110"),
    ],
)
def test_each_place_comes_from_its_side(tmp_path, at_home, on_node, found):
    for name in ("only-home", "var", "proc"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
    (tmp_path / "link").symlink_to("only-home")
    words = ["unshare", "-Urm", sys.executable, "-c", SCRIPT, tmp_path, at_home, on_node]
    done = subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)
    if done.stderr.startswith("unshare:"):
        pytest.skip(done.stderr)
    assert (done.stdout, done.stderr) == (found, "")


THROUGH = """
import os, sys
from omcore.host.linux import syscalls
from omcore.shim import mixed_root
syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
home, at_home = syscalls.copy_mounts(sys.argv[1]), sys.argv[2].split()
device = os.fstat(home).st_dev
mixed_root.enter(home, at_home, ["/", "/usr/share/misc"], [], ["/usr", "/usr/share"])
for path in ("/usr", "/usr/share"):
    print(*sorted(os.listdir(path)), os.stat(path).st_dev == device, os.access(path, os.W_OK))
print(os.listdir("/usr/link"), os.path.exists("/usr/share/misc/of-home"))
"""


@pytest.mark.parametrize("at_home", ["/usr", "/usr /only-home"])
def test_a_passage_is_a_read_only_copy_with_home_s_entries_and_the_node_s_places(tmp_path, at_home):
    if not os.path.isdir("/usr/share/misc"):
        pytest.skip("needs /usr/share/misc")
    for name in ("only-home", "usr/share/misc/of-home", "usr/sibling/inside"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "usr/link").symlink_to("sibling")
    (tmp_path / "usr/share/file").touch()
    words = ["unshare", "-Urm", sys.executable, "-c", THROUGH, tmp_path, at_home]
    done = subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)
    if done.stderr.startswith("unshare:"):
        pytest.skip(done.stderr)
    said = "link share sibling False False\nfile misc False False\n['inside'] False\n"
    assert (done.stdout, done.stderr) == (said, "")
