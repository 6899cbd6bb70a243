"""The unit and who installs it.  No systemd runs where tests do, so a program of that name stands for it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.engine.launch import all_ends
from omcore.errors import NotTrusted, OmError
from omcore.setup.local import systemd as installing
from omcore.setup.local.doctor_pods import CAPABILITIES
from omcore.setup.local.systemd import Service, refuse_writable
from omcore.setup.local.systemd_unit import MARK, command_line, pythons_of, quoted, system_unit, user_unit, with_hosts
from omcore.types import DrainView
from omview.cli.root import run_cli
from tests.omview.cli.fake import FakeClient
from tests.support.fake_criu import fake_program

FILTERED = (
    "SystemCallFilter", "RestrictAddressFamilies", "RestrictNamespaces", "PrivateDevices", "ProtectKernelModules",
    "ProtectKernelTunables", "ProtectKernelLogs", "ProtectClock", "ProtectHostname", "LockPersonality",
    "MemoryDenyWriteExecute", "RestrictRealtime", "RestrictSUIDSGID", "SystemCallArchitectures", "ProtectProc",
)  # fmt: skip
"""What systemd does by a system call filter, or by mounts over /proc: jobs would inherit it, and could not move."""
APART = (
    "ProtectSystem", "ProtectHome", "ProtectControlGroups", "PrivateTmp", "PrivateMounts", "PrivateIPC", "PrivateUsers",
    "PrivateNetwork", "PrivatePIDs", "ReadOnlyPaths", "ReadWritePaths", "InaccessiblePaths", "TemporaryFileSystem",
    "BindPaths", "BindReadOnlyPaths", "MountFlags", "ProcSubset", "RootDirectory", "RootImage", "DynamicUser",
)  # fmt: skip
"""What gives a service namespaces of its own: from there CRIU saves no program of the machine."""


def settings_of(unit: str) -> dict[str, str]:
    lines = (line for line in unit.splitlines() if "=" in line and not line.startswith("#"))
    return dict(line.split("=", 1) for line in lines)


def test_the_systems_unit_gives_what_the_doctor_means_and_no_more() -> None:
    unit = settings_of(system_unit("/usr/bin/python3", CAPABILITIES.values()))
    assert unit["CapabilityBoundingSet"].split() == [f"CAP_{name.upper()}" for name in CAPABILITIES.values()]
    assert unit["NoNewPrivileges"] == "yes"
    assert unit["KillMode"] == "process"  # jobs outlive the engine
    assert unit["RuntimeDirectoryPreserve"] == "yes"  # and are found again
    assert unit["ExecStop"].endswith(" service drain --system")
    assert unit["NotifyAccess"] == "exec"  # that may take longer than a service usually has
    assert unit["StateDirectoryMode"] == "0700"
    assert not unit.keys() & {*FILTERED, *APART}


def test_a_command_line_is_what_systemd_reads() -> None:
    assert quoted(["/a b/py%", 'say "x"', "$HOME", "plain"]) == '"/a b/py%%" "say \\"x\\"" $$HOME plain'
    assert command_line("/usr/bin/python3", system=True) == (
        '/usr/bin/python3 -I -c "from omview.__main__ import main; main()" serve --system'
    )
    assert "-I" not in command_line("/usr/bin/python3", system=False)  # a user's own may lie in his site-packages


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
@pytest.mark.parametrize("unit", [system_unit("/bin/sh", CAPABILITIES.values()), user_unit("/bin/sh")])
def test_systemd_finds_nothing_wrong_with_it(unit: str, tmp_path: Path) -> None:
    path = tmp_path / "omview.service"
    path.write_text(unit)
    done = subprocess.run(["systemd-analyze", "verify", str(path)], capture_output=True, text=True, check=False)
    assert "omview.service" not in done.stderr
    assert done.returncode == 0, done.stderr


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
def test_its_exposure_is_what_the_docs_say(tmp_path: Path) -> None:
    path = tmp_path / "omview.service"
    path.write_text(system_unit("/bin/sh", CAPABILITIES.values()))
    done = subprocess.run(
        ["systemd-analyze", "security", "--offline=yes", str(path)], capture_output=True, text=True, check=False
    )
    if "Overall exposure level" not in done.stdout:
        pytest.skip("this systemd-analyze judges no files")
    level = float(done.stdout.split("Overall exposure level for omview.service: ")[1].split()[0])
    assert level < 7.5  # without any of it: 9.6


def test_where_no_systemd_runs_it_says_so_and_does_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(installing, "SYSTEMD", tmp_path / "none")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert run_cli(["service", "install", "--user"]) == 1
    said = capsys.readouterr().err
    assert "No systemd runs on this machine" in said
    assert "hint: Have your init system run: " in said
    assert not list(tmp_path.iterdir())
    assert run_cli(["service", "status", "--user"]) == 1
    assert run_cli(["service", "remove", "--user"]) == 0
    assert "No service of omview is installed here." in capsys.readouterr().out


SYSTEMCTL = """#!/bin/sh
[ "$1" != --version ] || exec echo "systemd 257 (257.8-1)"
echo "$*" >> "$LOG"
case "$*" in
*is-system-running*) echo "$STATE";;
*TimeoutStopUSec*) echo "$GIVEN";;
*show*) echo ActiveState=active; echo SubState=running; echo UnitFileState=enabled;;
*restart*) [ -z "$BROKEN" ] || { echo "Job for omview.service failed." >&2; exit 1; };;
esac
"""


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """What was asked of systemd, one command a line."""
    program = tmp_path / "bin" / "systemctl"
    program.parent.mkdir()
    program.write_text(SYSTEMCTL)
    program.chmod(0o755)
    log = tmp_path / "log"
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("LOG", str(log))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr(installing, "SYSTEMD", tmp_path)
    monkeypatch.setattr(installing, "SYSTEM_UNITS", tmp_path / "units")
    monkeypatch.setattr(installing, "LINGER", tmp_path / "linger")
    return log


def test_a_users_service_comes_and_goes(systemd: Path, capsys: pytest.CaptureFixture[str]) -> None:
    unit = systemd.parent / "config/systemd/user/omview.service"
    for _ in range(2):  # again is harmless
        assert run_cli(["service", "install", "--user"]) == 0
        said = capsys.readouterr().out
        assert "Your engine runs as a service" in said
        assert "loginctl enable-linger" in said
    assert unit.read_text().startswith(MARK)
    assert "\nDelegateSubgroup=omview-engine\n" in unit.read_text()
    assert run_cli(["service", "status", "--user"]) == 0
    assert f"{unit}: active (running) enabled." in capsys.readouterr().out
    unit.write_text(unit.read_text() + "# changed\n")
    assert run_cli(["service", "status", "--user"]) == 0
    assert "written by another omview" in capsys.readouterr().out
    assert run_cli(["service", "remove", "--user"]) == 0
    assert not unit.exists()
    asked = systemd.read_text().splitlines()
    assert asked[:3] == ["--user daemon-reload", "--user enable omview.service", "--user restart omview.service"]
    assert asked[-2:] == ["--user disable --now omview.service", "--user daemon-reload"]


def test_jobs_leave_only_where_the_machine_goes_down(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, client: FakeClient, capsys: pytest.CaptureFixture[str]
) -> None:
    client.drained = [DrainView(1, "ash", "shutdown")]
    monkeypatch.setattr("omcore.host.sensors.speed.known_speed", lambda state: 2.0)
    monkeypatch.setenv("STATE", "running")  # a restart of the service
    assert run_cli(["service", "drain", "--user"]) == 0
    assert client.told == []
    monkeypatch.setenv("STATE", "stopping")
    place = systemd.parent / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as heard:
        heard.bind(str(place))
        monkeypatch.setenv("NOTIFY_SOCKET", str(place))
        assert run_cli(["service", "drain", "--user"]) == 0
        assert heard.recv(100) == b"EXTEND_TIMEOUT_USEC=90000000"
    assert client.told == [("drain", "1", "shutdown", 60.0)]
    assert "ash is empty and safe to reboot." in capsys.readouterr().out
    config = systemd.parent / "config/omview/config.toml"
    config.parent.mkdir(parents=True)
    config.write_text("shutdown_s = 0")
    assert run_cli(["service", "drain", "--user"]) == 0
    assert len(client.told) == 1


@pytest.mark.parametrize(
    ("setting", "given_s"), [("", 300.0), ('shutdown_s = "auto"', 300.0), ("shutdown_s = 60", 60.0)]
)
def test_a_slow_machine_gives_its_jobs_longer_to_leave_unless_the_time_is_set(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, client: FakeClient, setting: str, given_s: float
) -> None:
    client.drained = [DrainView(1, "ash", "shutdown")]
    monkeypatch.setattr("omcore.host.sensors.speed.known_speed", lambda state: 0.2)
    monkeypatch.setenv("STATE", "stopping")
    config = systemd.parent / "config/omview/config.toml"
    config.parent.mkdir(parents=True)
    config.write_text(setting)
    assert run_cli(["service", "drain", "--user"]) == 0
    assert client.told == [("drain", "1", "shutdown", given_s)]


@pytest.mark.parametrize(
    ("given", "left_s"), [("1min", 30.0), ("2min", 60.0), ("20s", 5.0), ("infinity", 60.0), ("", 60.0)]
)
def test_a_users_jobs_leave_within_what_systemd_gives_all_his_programs(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, given: str, left_s: float
) -> None:
    monkeypatch.setenv("GIVEN", given)
    assert Service(system=False).leaving_s(60.0) == left_s
    assert systemd.read_text().splitlines()[-1] == f"show -p TimeoutStopUSec --value user@{os.geteuid()}.service"


@pytest.mark.parametrize("kind", ["system", "user"])
def test_an_engine_ends_its_jobs_only_where_the_machine_goes_down(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("omcore.host.linux.systemd.BOOTED", systemd.parent)
    monkeypatch.setenv("STATE", "running")
    assert not all_ends(kind)
    monkeypatch.setenv("STATE", "stopping")
    assert all_ends(kind)
    monkeypatch.setattr("omcore.host.linux.systemd.BOOTED", systemd.parent / "none")
    assert not all_ends(kind)


def test_a_unit_that_is_not_ours_is_left_alone(systemd: Path) -> None:
    service = Service(system=False)
    service.unit.parent.mkdir(parents=True)
    service.unit.write_text("[Service]\nExecStart=/bin/true\n")
    for deed in (service.install, service.remove):
        with pytest.raises(OmError, match="was not written by omview"):
            deed()
    assert "/bin/true" in service.unit.read_text()
    assert not systemd.exists()


def test_what_systemd_complains_of_is_one_sentence(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("BROKEN", "1")
    assert run_cli(["service", "install", "--user"]) == 1
    assert "systemctl --user restart omview.service failed: Job for omview.service failed." in capsys.readouterr().err


def test_a_mistake_in_the_settings_is_named_before_the_service_is_touched(systemd, capsys):
    (settings := systemd.parent / "config/omview").mkdir(parents=True)
    (settings / "config.toml").write_text('port = "many"')
    assert run_cli(["service", "install", "--user"]) == 1
    assert "config.toml: port = " in capsys.readouterr().err
    assert not systemd.exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root installs the engine for all users")
def test_root_installs_the_engine_of_all_users_from_where_only_root_writes(
    systemd: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Path] = []
    monkeypatch.setattr(installing, "refuse_writable", asked.append)
    monkeypatch.setattr(installing, "offer_criu", lambda: None)
    assert run_cli(["service", "install"]) == 0
    assert (systemd.parent / "units/omview.service").read_text() == Service(system=True).text()
    assert len(asked) == 2  # the interpreter and the sources
    assert systemd.read_text().splitlines()[-1] == "restart omview.service"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_a_program_that_somebody_else_may_change_is_no_service_of_roots(tmp_path: Path) -> None:
    program = tmp_path / "opt" / "omview"
    program.parent.mkdir(mode=0o755)
    program.touch(mode=0o755)
    refuse_writable(program)
    for place, uid, mode in ((program, 1234, 0o755), (program.parent, 1234, 0o755), (program, 0, 0o775)):
        os.chown(place, uid, 0)
        place.chmod(mode)
        with pytest.raises(NotTrusted, match="can be changed by"):
            refuse_writable(program)
        os.chown(place, 0, 0)
        place.chmod(0o755)
    link = tmp_path / "link"
    os.chown(program, 1234, 0)
    link.symlink_to(program)
    with pytest.raises(NotTrusted, match="can be changed by user 1234"):
        refuse_writable(link)


def test_hosts_with_one_home_have_the_service_each_for_itself(systemd, monkeypatch):
    def on(host, command):
        monkeypatch.setattr("omcore.common.paths.host_id", lambda *_: host)
        return run_cli(["service", command, "--user"])

    unit = systemd.parent / "config/systemd/user/omview.service"
    assert [on("ash", "install"), on("birch", "status"), on("birch", "remove"), on("ash", "status")] == [0, 1, 0, 0]
    assert [on("birch", "install"), on("ash", "remove"), on("ash", "status"), on("birch", "status")] == [0, 0, 1, 0]
    assert [line for line in unit.read_text().splitlines() if "Host" in line] == ["ConditionHost=|birch"]
    assert "disable" not in systemd.read_text()
    assert on("birch", "remove") == 0
    assert not unit.exists()


def started_by(unit, host, setting="ExecStart"):
    """Run a command of a unit as systemd does on the machine with this ID; return what it prints."""
    words = shlex.split(settings_of(unit.read_text())[setting])
    words = [re.sub(r"%%|%m|\$\$", lambda found: host if found[0] == "%m" else found[0][0], word) for word in words]
    return subprocess.check_output(words, text=True).splitlines()


def test_hosts_with_one_home_start_the_service_each_with_its_own_python(systemd, monkeypatch):
    def on(host, command):
        monkeypatch.setattr("omcore.common.paths.host_id", lambda *_: host)
        monkeypatch.setattr(sys, "executable", str(systemd.parent / f'{host}\'s 100% "$own"' / "python"))
        fake_program(Path(sys.executable).parent, "python", f'printf "%s\\n" {host} "$@"')
        return run_cli(["service", command, "--user"])

    unit = systemd.parent / "config/systemd/user/omview.service"
    assert [on(host, "install") for host in ("cedar", "ash", "birch")] == [0, 0, 0]
    for host in ("ash", "birch", "cedar"):
        assert started_by(unit, host) == [host, "-P", "-c", "from omview.__main__ import main; main()", "serve"]
        assert started_by(unit, host, "ExecStop")[::4] == [host, "service"]
        assert on(host, "status") == 0
        assert unit.read_text() == installing.Service(system=False).text()
    if shutil.which("systemd-analyze"):
        said = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=True).stderr
        assert [line for line in said.splitlines() if b"DelegateSubgroup" not in line] == []
    assert [on("ash", "remove"), on("cedar", "remove"), on("birch", "install")] == [0, 0, 0]
    assert "/bin/sh" not in unit.read_text()
    assert started_by(unit, "birch")[0] == "birch"


@pytest.mark.parametrize(("before", "follows"), [("/d/omview/releases/old/bin/python", True), ("/pipx/python", False)])
def test_an_update_by_add_reaches_the_unit_of_this_host_alone(systemd, monkeypatch, before, follows):
    monkeypatch.setattr("omcore.common.paths.host_id", lambda *_: "ash")
    service = installing.Service(system=False)
    service.follow_update()
    assert not service.unit.exists()
    service.unit.parent.mkdir(parents=True)
    service.unit.write_text(with_hosts(user_unit(before), ["ash", "birch"]))  # as the releases wrote it
    service.follow_update()
    assert pythons_of(service.unit.read_text()) == {"ash": sys.executable if follows else before, "birch": before}


def test_a_users_service_imports_nothing_from_the_home_directory(tmp_path: Path) -> None:
    (tmp_path / "omview.py").write_text("raise SystemExit(7)\n")
    words = [*shlex.split(command_line(sys.executable, system=False)), "--help"]
    assert subprocess.run(words, cwd=tmp_path, capture_output=True, check=False).returncode == 0
