"""The profile names the path that AppArmor will see, and omview renews the copy of Python that it needs."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.io
PYTHON = os.path.realpath(sys.executable)


class Home:
    """An environment in a home that is reached through a link."""

    def __init__(self, top, name="real"):
        (top / name).mkdir()
        (top / "home").symlink_to(name)
        self.profiles, self.python, self.real = top, top / "home/tool/bin/python", top / name / "tool/bin"
        self.install()

    def install(self):
        """As `uv tool install --force` does."""
        subprocess.run([PYTHON, "-m", "venv", "--clear", "--without-pip", self.python.parents[1]], check=True)

    def ask(self, call, first="pass"):
        code = f"from omcore.common import apparmor as a; a.PROFILES = a.Path({str(self.profiles)!r})"
        code += f"; {first}; print(a.{call})"
        libraries = os.pathsep.join([str(Path(__file__).parents[2]), *sys.path])
        return subprocess.check_output([self.python, "-Bc", code], env={"PYTHONPATH": libraries}, text=True).strip()

    def follow_advice(self):
        """Return the path in the profile."""
        commands = self.ask("remedy()").replace("then as root: ", "").partition(" && apparmor_parser")[0]
        subprocess.run(["sh", "-ec", commands], check=True)
        return re.search('"(.*)"', (self.profiles / f"omview-{os.getuid()}").read_text())[1]


def test_the_profile_names_the_resolved_path_and_the_copy_is_asked_for_once(tmp_path):
    home = Home(tmp_path)
    assert home.follow_advice() == str(home.python.resolve())
    assert home.python.resolve().parent == home.real
    assert home.ask("remedy()").startswith("as root: echo ")


def test_characters_of_patterns_in_a_path_do_not_break_the_profile(tmp_path):
    assert Home(tmp_path, 'a {b} "c"').follow_advice().startswith(f"{tmp_path}/a ?b? ?c?/tool/bin/")


def test_the_copy_is_renewed_after_an_update_but_only_for_a_profile(tmp_path):
    home = Home(tmp_path)
    assert (home.ask("renew_copy()"), home.ask("has_lost_copy()")) == ("", "False")
    named = home.follow_advice()
    assert home.ask("renew_copy()") == ""
    home.install()
    assert home.ask("has_lost_copy()") == "True"
    assert home.ask("renew_copy()") == named == str(home.python.resolve())
    assert home.ask("has_lost_copy()") == "False"


def test_an_engine_renews_the_copy_before_it_tries_to_make_a_pod(tmp_path):
    home = Home(tmp_path)
    named = home.follow_advice()
    home.install()
    restricted = "r.remedies.forbidding_setting = lambda: 'apparmor'; r.procfs.is_capable = lambda _: False"
    home.ask("PROFILES", f"from omcore.engine.node import pod_rights as r; {restricted}; r.PodRights().look()")
    assert str(home.python.resolve()) == named


def test_the_copy_follows_an_update_of_the_systems_python(tmp_path):
    home = Home(tmp_path)
    copy = Path(home.follow_advice())
    copy.write_bytes(copy.read_bytes() + b"an earlier build")
    os.utime(copy, (1, 1))
    assert home.ask("renew_copy()") == str(copy)
    assert copy.read_bytes() == Path(PYTHON).read_bytes()


def test_a_copy_that_would_not_start_replaces_nothing(tmp_path):
    home = Home(tmp_path)
    home.follow_advice()
    home.install()
    before = sorted(home.real.iterdir())
    assert home.ask("renew_copy()", "a.shutil.copy = lambda _, to: to.symlink_to('/bin/false')") == ""
    assert sorted(home.real.iterdir()) == before
    assert home.python.resolve() == Path(PYTHON).resolve()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_an_omview_of_another_owner_gets_one_profile_for_all_users(tmp_path):
    home = Home(tmp_path)
    os.chown(home.real, 61234, 61234)
    assert re.fullmatch(r"as root: cp .* && echo .* profile omview-61234 .*", home.ask("remedy()"))
