"""One home on machines of different kinds: which Python `omview add` takes, and which omview then starts on each.

A machine is a namespace with its own name, in which only its own Python exists.
"""

import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.setup.remote import install, installer, wheels
from tests.released.unpack import LATEST, ROOT
from tests.support.addkit import MARKS, OMVIEW, admit
from tests.support.common_python import COMMON_PYTHON, NEEDS_COMMON_PYTHON
from tests.support.fake_criu import fake_program

pytestmark = [pytest.mark.io, *MARKS, NEEDS_COMMON_PYTHON]

OURS = Path(installer.__file__).read_text()
OLD, NEW = "a" * 32, "b" * 32
MAIN = """import json, os, sys
def main():
    print(json.dumps({"imprint": %r, "prefix": sys.prefix, "argv": sys.argv, "env": dict(os.environ)}))
"""


class Home:
    """A home directory, and the machines that mount it."""

    def __init__(self, place):
        self.place, self.path = place, place / "ana's \\ $home '''"
        self.omview = self.path / ".local/bin/omview"
        self.path.mkdir()
        (place / "usr").mkdir()

    def machine(self, name, python):
        """Make a machine whose python3 is the file of this name."""
        (self.place / name).mkdir(exist_ok=True)
        shutil.copy(COMMON_PYTHON, self.place / name / python)
        (self.place / name / "python3").unlink(missing_ok=True)
        (self.place / name / "python3").symlink_to(python)

    def run(self, machine, *words, given=b"", **more):
        enter = f'hostname {machine} && mount --bind {self.place}/{machine} {self.place}/usr && exec "$@"'
        env = {"HOME": str(self.path), "PATH": f"{self.place}/usr:{os.defpath}", **more}
        words = ["unshare", "-rmu", "bash", "-pc", enter, "-", *words]
        return subprocess.run(words, input=given, env=env, capture_output=True, timeout=60)

    def add(self, machine, imprint, script=OURS):
        """Have the installer install a stand-in for omview; return what it says."""
        data = io.BytesIO()
        with zipfile.ZipFile(data, "w") as wheel:
            for name in ("omcore/engine/node/node.py", "omview/app.py", "omview/__main__.py"):
                wheel.writestr(name, MAIN % imprint)
        data = data.getvalue()
        told = {"name": "omview-1-py3-none-any.whl", "size": len(data), "sha256": hashlib.sha256(data).hexdigest()}
        orders = [{"imprint": imprint}, {"do": "install", "registry": False, "wheels": [told]}]
        given = "".join(f"{json.dumps(order)}\n" for order in orders).encode() + data
        done = self.run(machine, "python3", "-I", "-c", script, given=given)
        assert done.returncode == 0, done.stderr
        assert b"fault" not in done.stdout
        return done.stdout.decode()

    def pipx(self, machine, imprint):
        """Install the stand-in as pipx and uv do, also with --force."""
        venv = self.path / "pipx/omview"
        shutil.rmtree(venv, ignore_errors=True)
        assert self.run(machine, "python3", "-m", "venv", "--without-pip", venv).returncode == 0
        (package := next(venv.glob("lib/*/site-packages")) / "omview").mkdir()
        (package / "__main__.py").write_text(MAIN % imprint)
        python = venv / "bin/python"
        python.unlink()
        python.symlink_to(self.place / "usr" / (self.place / machine / "python3").readlink())
        installer.write_script(venv / "bin/omview", f'exec {installer.quoted(python)} "$0" "$@"')
        self.omview.parent.mkdir(parents=True, exist_ok=True)
        installer.relink(self.omview, venv / "bin/omview")
        return str(venv)

    def starts(self, machine, *words, program=None, **more):
        done = self.run(machine, program or self.omview, *words, **more)
        assert (done.returncode, done.stderr) == (0, b"")
        return json.loads(done.stdout)


@pytest.fixture
def home(tmp_path):
    if subprocess.run(["unshare", "-rmu", "true"], capture_output=True).returncode:
        pytest.skip("it takes user namespaces")
    made = Home(tmp_path)
    made.machine("ash", "python3.a")
    made.machine("birch", "python3.b")
    return made


def test_each_machine_starts_its_own_release_and_follows_its_update(home):
    home.add("ash", OLD)
    home.add("birch", OLD)
    assert home.starts("ash")["prefix"] != home.starts("birch")["prefix"]
    home.add("ash", NEW)
    assert [home.starts(name)["imprint"] for name in ("ash", "birch", "ash", "birch")] == [NEW, OLD, NEW, OLD]
    home.machine("cedar", "python3.a")  # like ash, and never added
    assert home.starts("cedar")["prefix"] == home.starts("ash")["prefix"]
    home.add("ash", OLD)
    assert [home.starts(name)["imprint"] for name in ("ash", "cedar")] == [OLD, OLD]


def test_a_machine_whose_python_was_replaced_is_told_the_next_step(home):
    home.add("ash", OLD)
    (home.place / "ash/python3.a").unlink()
    home.machine("ash", "python3.c")
    done = home.run("ash", home.omview, "nodes")
    assert (done.returncode, done.stdout) == (1, b"")
    assert done.stderr.decode().endswith("hint: On a machine where it runs: omview add ash\n")
    home.add("ash", OLD)
    assert home.starts("ash")["imprint"] == OLD


def test_the_launcher_hands_on_its_name_the_arguments_and_the_environment(home):
    home.add("ash", OLD)
    home.machine("cedar", "python3.a")
    (link := home.place / "mosctl").symlink_to(home.omview)
    env = {"BASH_FUNC_read%%": "() {  exit 9\n}", "place": "mine", "odd.name": "1"}
    for _ in ("by trying", "by its note"):
        told = home.starts("cedar", "", "a 'b'\n", program=link, **env)
        assert told["argv"] == [str(link), "", "a 'b'\n"]
        assert env.items() <= told["env"].items()
        assert not [name for name in told["env"] if "omview" in name]


def test_an_installation_of_pipx_stays_in_use_where_it_runs(home):
    for imprint in (OLD, NEW, NEW):
        venv = home.pipx("ash", imprint)
        assert "now starts the right omview on each" in home.add("birch", imprint)
        assert home.starts("ash")["prefix"] == venv != home.starts("birch")["prefix"]
        assert home.starts("ash")["imprint"] == home.starts("birch")["imprint"] == imprint


def test_an_installation_of_pipx_that_runs_here_keeps_its_link(home):
    venv = home.pipx("ash", OLD)
    assert "was left as it is" in home.add("ash", NEW)
    assert home.omview.readlink() == Path(venv, "bin/omview")


def test_what_a_released_omview_installed_keeps_running_and_can_be_updated(home):
    shown = subprocess.run(["git", "show", f"{LATEST}:omcore/setup/remote/installer.py"], cwd=ROOT, capture_output=True)
    if shown.returncode:
        pytest.skip("it takes the history of git")
    home.path = home.place / "plain"  # its script cannot bear the other name
    home.omview = home.path / ".local/bin/omview"
    home.add("ash", OLD, script=shown.stdout.decode())
    installer.relink(
        home.path / ".local/share/omview/current/bin/python3", home.place / "usr/python3.a"
    )  # as if birch had another version
    home.add("birch", NEW)
    assert [home.starts(name)["imprint"] for name in ("ash", "birch")] == [OLD, NEW]
    home.add("ash", NEW)
    assert home.starts("ash")["imprint"] == NEW


@pytest.fixture
def old_python(there):
    """The other machine, where each Python in the PATH is too old."""
    for name in ("python3", *install.NEWER):
        fake_program(there.place / "tools", name, '[ "$1" = -V ] && echo Python 3.9.2; exit 1')
    (there.place / "data/omview").mkdir(parents=True)
    (there.place / "data/omview/criu").symlink_to(find_paths().criu)
    return there


async def test_an_old_kernel_is_named_before_an_old_python(mine, old_python):
    fake_program(old_python.place / "tools", "uname", "echo 4.18.0-553.el8_10.x86_64")
    with pytest.raises(OmError, match=r"cedar runs Linux 4\.18\.0, and jobs need 5\.10 or newer"):
        await admit(program=None)
    for release in ("5.10.0-9-amd64", "6.1-rc1", "10.0"):
        fake_program(old_python.place / "tools", "uname", f"echo {release}")
        with pytest.raises(OmError, match=r"only Python 3\.9\.2") as caught:
            await admit(program=None)
    assert caught.value.hint.startswith("There, without root: install uv (one file), and run uv python install 3.15")


@pytest.mark.long
async def test_an_omview_in_the_shared_home_serves_a_machine_whose_python_is_too_old(mine, old_python):
    old_python.omview.parent.mkdir(parents=True)
    old_python.omview.symlink_to(OMVIEW)
    assert await admit(program=None) == "cedar: it is now node 2 of this cluster."
    assert old_python.releases == []
    fake_program(old_python.place / "tools", "uname", "echo 5.4.0")
    assert await admit(program=None) == "cedar: it is now node 2 of this cluster."  # a member can still be updated


def test_a_python_that_uv_installed_is_found(old_python):
    (python := old_python.place / "data/uv/python/cpython-3.15.1-linux-x86_64-gnu/bin/python3").parent.mkdir(
        parents=True
    )
    python.symlink_to(COMMON_PYTHON)
    script = b"print(sys.executable)"
    said = subprocess.check_output(["sh", "-c", install.command()], input=b"21\n" + script, env=old_python.env)
    assert said.decode() == f"{python}\n"


@pytest.mark.long
@pytest.mark.parametrize("lacks", ["pip", "pip and ensurepip"])
def test_without_pip_as_after_uv_the_wheels_for_another_python_are_fetched(tmp_path, monkeypatch, lacks):
    subprocess.run([COMMON_PYTHON, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    if installer.pip_wheel() is None:
        pytest.skip("this Python has no ensurepip")
    (links := tmp_path / "links").mkdir()
    shutil.copy(installer.pip_wheel(), links)
    for wheel in (wanted := wheels.own_dependencies()):
        (links / wheel.name).write_bytes(wheel.data)
    monkeypatch.setenv("PATH", f"{Path(OMVIEW).parent}:{os.defpath}")
    for name, value in {"FIND_LINKS": links, "NO_INDEX": 1}.items():
        monkeypatch.setenv(f"PIP_{name}", str(value))
    for name, value in {"FIND_LINKS": links, "OFFLINE": 1, "CACHE_DIR": tmp_path / "cache"}.items():
        monkeypatch.setenv(f"UV_{name}", str(value))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv/bin/python"))
    monkeypatch.setitem(sys.modules, "pip", None)
    if lacks != "pip":
        monkeypatch.setitem(sys.modules, "ensurepip", None)
    got = wheels.downloaded(wheels.WheelPlatform(*install._here()))
    assert {wheel.name for wheel in got} == {wheel.name for wheel in wanted}
