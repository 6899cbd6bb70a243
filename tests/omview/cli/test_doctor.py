"""The doctor: findings from real and from arranged machines, and what --fix mends."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from omcore.common import remedies
from omcore.common.paths import Paths, find_paths
from omcore.errors import PodError
from omcore.host.criu import Criu
from omcore.host.private_criu import note_wanted
from omcore.pods.control.spawn import PodSpec, spawn
from omcore.setup.local import doctor
from omcore.types import DoctorLine
from tests.omview.cli.fake import Omview
from tests.support.fake_criu import fake_program


@pytest.fixture
def places(tmp_path: Path) -> Paths:
    return find_paths({"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path / "r")})


def test_on_the_real_machine_every_finding_is_one_line_with_a_fix_where_needed(
    omview: Omview, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "s"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "r"))
    said = omview("doctor", "--json")
    lines = json.loads(said.out)
    assert {line["level"] for line in lines} <= {"ok", "warn", "bad"}
    assert all(line["fix"] for line in lines if line["level"] != "ok")
    assert all("\n" not in line["text"] for line in lines)
    assert {"CRIU", "rootless pods", "kernel", "cgroup", "images", "ptrace", "engine"} <= {
        line["subject"] for line in lines
    }
    assert said.code == (1 if any(line["level"] == "bad" for line in lines) else 0)


def test_directories_open_to_others_are_found_and_mended(places: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "_wants_criu", lambda: False)
    monkeypatch.setattr(doctor, "wants_passt", lambda _: False)
    places.state.mkdir(parents=True)
    places.state.chmod(0o777)
    found = [line for line in doctor.place_lines(places) if line.subject == "files"]
    assert [(line.level, line.fix) for line in found] == [("bad", f"chmod 700 {places.state}")]
    doctor.mend(lambda _line: None, places)
    assert not [line for line in doctor.place_lines(places) if line.subject == "files"]


def test_the_log_of_the_engine_is_named_if_there_is_one(places: Paths) -> None:
    line = DoctorLine("ok", "engine log", str(places.engine_log))
    assert line not in doctor.place_lines(places)
    places.state.mkdir(parents=True, mode=0o700)
    places.engine_log.touch()
    assert line in doctor.place_lines(places)


def test_a_key_that_others_can_read_is_bad(places: Paths) -> None:
    places.state.mkdir(parents=True, mode=0o700)
    key = places.state / "node.key"
    key.write_text("")
    key.chmod(0o644)
    assert DoctorLine("bad", "files", f"{key} can be read by others", f"chmod 600 {key}") in set(
        doctor.place_lines(places)
    )


@pytest.mark.parametrize(
    ("switch", "value", "fix"),
    [
        ("kernel/unprivileged_userns_clone", "0", "kernel.unprivileged_userns_clone=1 >>/etc/sysctl.d/"),
        ("kernel/apparmor_restrict_unprivileged_userns", "1", "{ userns, }"),
        ("user/max_user_namespaces", "0", "user.max_user_namespaces="),
    ],
)
def test_the_switch_that_forbids_rootless_pods_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, switch: str, value: str, fix: str
) -> None:
    monkeypatch.setattr(doctor, "_try", lambda _command: None)
    path = tmp_path / "sys" / switch
    path.parent.mkdir(parents=True)
    path.write_text(f"{value}\n")
    (line,) = doctor.pod_lines(tmp_path)
    assert line.level == "bad"
    assert fix in line.fix


def test_a_lost_copy_of_python_needs_no_root(tmp_path, monkeypatch):
    (tmp_path / "sys/kernel").mkdir(parents=True)
    (tmp_path / "sys/kernel/apparmor_restrict_unprivileged_userns").write_text("1\n")
    monkeypatch.setattr(doctor, "_try", lambda _command: None)
    monkeypatch.setattr(doctor.apparmor, "has_lost_copy", lambda: True)
    assert [line.fix for line in doctor.pod_lines(tmp_path)] == ["omview doctor --fix"]


def test_a_forbidden_ptrace_is_bad(tmp_path: Path) -> None:
    scope = tmp_path / "sys/kernel/yama/ptrace_scope"
    scope.parent.mkdir(parents=True)
    levels = []
    for value in ("0", "1", "2", "3"):
        scope.write_text(value)
        levels += [line.level for line in doctor.ptrace_lines(tmp_path)]
    assert levels == ["ok", "ok", "ok", "bad"]


@pytest.mark.parametrize(("folder", "kind"), [("", "v2"), ("unified", "v1 and v2")])
def test_the_kind_of_cgroups_is_told(tmp_path: Path, folder: str, kind: str) -> None:
    mount, proc = tmp_path / "cg", tmp_path / "proc"
    (mount / folder / "mine").mkdir(parents=True)
    (mount / folder / "cgroup.controllers").touch()
    (proc / "self").mkdir(parents=True)
    (proc / "self/cgroup").write_text("0::/mine\n")
    (line,) = doctor.cgroup_lines(proc, mount)
    assert (line.level, line.text) == ("ok", f"{kind}, delegated to you")
    (proc / "self/cgroup").write_text("0::/others\n")
    (line,) = doctor.cgroup_lines(proc, mount, tmp_path)
    assert (line.level, line.fix) == ("warn", "make the lab as root")
    (tmp_path / "systemd/system").mkdir(parents=True)
    (line,) = doctor.cgroup_lines(proc, mount, tmp_path)
    assert line.fix.startswith("systemd-run") == (kind == "v2")


def test_logging_out_is_warned_of_where_systemd_cleans_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 65534)
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    (tmp_path / "linger").mkdir()
    runtime = tmp_path / "run/user/65534/omview"
    paths = Paths(tmp_path, runtime, tmp_path, tmp_path, tmp_path)
    (line,) = doctor.logout_lines(paths, tmp_path / "run", tmp_path / "linger")
    assert (line.level, line.fix) == ("warn", "loginctl enable-linger nobody")
    on_disk = Paths(tmp_path, Path("/usr/omview"), tmp_path, tmp_path, Path("/dev/shm/omview-test"))
    assert list(doctor.logout_lines(on_disk, tmp_path / "run", tmp_path / "linger")) == [line]
    (tmp_path / "linger/nobody").touch()
    (line,) = doctor.logout_lines(paths, tmp_path / "run", tmp_path / "linger")
    assert line.level == "ok"
    (tmp_path / "run/systemd/system").rmdir()
    assert list(doctor.logout_lines(paths, tmp_path / "run", tmp_path / "linger")) == []


def test_a_criu_that_cannot_save_is_not_called_ok(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_program(tmp_path, "criu", '[ "$1" = --version ] && echo Version: 4.2')
    monkeypatch.setenv("OMVIEW_CRIU", str(tmp_path / "criu"))
    assert [(line.subject, line.level) for line in doctor.criu_lines()] == [("CRIU", "ok"), ("CRIU check", "bad")]


def test_an_untested_criu_is_worth_a_warning(tmp_path: Path, places: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_program(tmp_path, "criu", '[ "$1" = --version ] && echo Version: 99.0')
    monkeypatch.setenv("OMVIEW_CRIU", str(tmp_path / "criu"))
    (line,) = (line for line in doctor.criu_lines(places) if line.level == "warn")
    assert line.text.startswith("CRIU 99.0 is newer than 4.")


def test_a_criu_that_the_user_chose_is_not_updated(
    tmp_path: Path, places: Paths, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_program(tmp_path, "criu", "echo Version: 4.2.1")
    monkeypatch.setenv("OMVIEW_CRIU", str(tmp_path / "criu"))
    monkeypatch.setattr(doctor, "wants_passt", lambda _: False)
    note_wanted(places.criu, (4, 3))
    said: list[str] = []
    doctor.mend(said.append, places)
    assert [line.partition(" or ")[0] for line in said] == ["CRIU 4.2.1 is not updated; unset OMVIEW_CRIU"]


@pytest.mark.criu
def test_the_real_criu_saves_and_restores() -> None:
    assert DoctorLine("ok", "CRIU check", "a program was saved and restored in a pod") in doctor.criu_lines()


@pytest.mark.parametrize("version", [(4, 1, 1), (4, 2)])
def test_fix_gets_a_criu_beside_the_systems(
    places: Paths, monkeypatch: pytest.MonkeyPatch, version: tuple[int, ...]
) -> None:
    got: list[Path] = []
    monkeypatch.delenv("OMVIEW_CRIU", raising=False)
    monkeypatch.setattr(doctor, "find_criu", lambda: Criu(("/usr/sbin/criu",), version))
    monkeypatch.setattr(doctor, "get_criu", lambda place, _: got.append(place))
    monkeypatch.setattr(doctor, "wants_passt", lambda _: False)
    doctor.mend(lambda _line: None, places)
    assert got == [places.criu]


@pytest.mark.parametrize(
    ("manager", "words"), [("apt-get", "install iproute2"), ("dnf", "install iproute"), ("pacman", "-S iproute2")]
)
def test_hints_speak_the_machines_package_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, manager: str, words: str
) -> None:
    fake_program(tmp_path, manager, "")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert remedies.install("iproute2") == f"as root: {manager} {words}"


def test_the_first_error_under_ubuntus_restriction_names_the_remedy(tmp_path, monkeypatch):
    (tmp_path / "sys/kernel").mkdir(parents=True)
    (tmp_path / "sys/kernel/apparmor_restrict_unprivileged_userns").write_text("1\n")
    monkeypatch.setattr(remedies.user_namespaces, "__defaults__", (tmp_path,))
    monkeypatch.setattr("omcore.pods.control.spawn._run", lambda *_: b"Permission denied: /proc/self/setgroups")
    with pytest.raises(PodError, match="apparmor_restrict_unprivileged_userns = 1") as caught:
        spawn(PodSpec("0" * 32, tmp_path, None, None))
    assert "apparmor_parser -r" in caught.value.hint
